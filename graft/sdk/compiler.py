"""A process that compiles one flow file for a caller, which must neither fork nor import the flow's modules.

It reads the target from standard input, and writes a `LoadedFlow` or an error to standard output, with the files that
it read. The caller reuses the result until one of them changes.
"""

from __future__ import annotations

import os
import sys
import tempfile
from typing import Any

from graft.errors import GraftError
from graft.platform.files import is_system_path
from graft.sdk.loading import LoadedFlow
from graft.sdk.messages import encode
from graft.use_cases.flows.app_flows import AppFlow
from graft.use_cases.flows.loading import compile_flow
from graft.usercode.source_tracking import is_project_code


def main() -> None:
    target = os.fsdecode(sys.stdin.buffer.read())
    with open(os.dup(1), "wb") as output, tempfile.TemporaryFile("a+b", buffering=0) as journal:
        os.dup2(2, 1)
        spawned: list[str] = []

        def record(event: str, arguments: tuple[Any, ...]) -> None:
            """Write to a file, because modules are imported in a fork of this process."""
            if event == "os.posix_spawn":  # modules are imported by another interpreter, which has no hook
                spawned.append(arguments[0])
            if event in ("open", "os.listdir", "os.scandir") and not journal.closed:
                package = sys._getframe(1).f_globals.get("__name__", "").partition(".")[0]
                is_input = event == "open" or package not in ("importlib", "graft", "graft_dsl")
                if is_input and not isinstance(arguments[0], int):
                    journal.write(os.fsencode(os.path.abspath(arguments[0] or ".")) + b"\0")

        sys.addaudithook(record)
        app_flows: list[AppFlow] = []
        try:
            compiled = compile_flow(target, on_app_flow=app_flows.append)
        except GraftError as error:
            output.write(encode((error, None)))
            return
        journal.seek(0)
        files = {_source_of(file) for file in os.fsdecode(journal.read()).split("\0")[:-1]}
        own = tuple(sys.modules[name].__path__[0] + os.sep for name in ("graft", "graft_dsl"))
        inputs = [
            file for file in files if is_project_code(file) and not (file.startswith(own) or is_system_path(file))
        ]
        reads_clock = any(warning.code == "GR606" for warning in compiled.warnings)
        reads_clock |= any(document.deploy_problems for document in compiled.documents.values())
        loaded = LoadedFlow.of(compiled)
        if app_flows:
            loaded = loaded.for_app(app_flows[0])
        output.write(encode((loaded, None if reads_clock or spawned else inputs)))


def _source_of(file: str) -> str:
    directory, name = os.path.split(file)
    is_bytecode = os.path.basename(directory) == "__pycache__"
    return os.path.join(os.path.dirname(directory), name.partition(".")[0] + ".py") if is_bytecode else file
