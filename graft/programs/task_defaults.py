"""The defaults of an app's task, by which a start is compared with a run that has passed other arguments.

No plan and no run has them, since a default may be an API key (`graft.usercode.task_params`). A start has digests.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec

from graft.plan.task_runs import argument_digest
from graft.usercode.task_params import task_params
from graft.values.hints import is_json
from graft_dsl.python.app_tasks import TaskFlow


def default_digests(flow: object) -> dict[str, str]:
    """Return the digest of each default of a task that is JSON. The defaults of a flow are in its plan instead."""
    if not isinstance(flow, TaskFlow):
        return {}
    digests = {}
    for name, default in task_params(flow.task.function).defaults.items():
        if is_json(default):
            with suppress(UnicodeError):  # The string has a surrogate.
                digests[name] = argument_digest(msgspec.json.encode(default))
    return digests
