"""The Python environments of flows: find what a flow declares, compare it with what is installed, and build it.

`declarations.find_declaration` followed by `selection.select_environment` needs only files, so it works wherever an
attempt runs. The engine stays in Graft's own interpreter. Restarting whole commands in the flow's interpreter was
rejected: one process serves many flows, and a project's pins (protobuf, click) would apply to the engine too.
"""

ENV_FILE_VARIABLE = "GRAFT_ENV_FILE"  # the `.env` files of a command, separated like PATH
