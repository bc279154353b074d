"""The systems that `bench_async` compares, and how to start each of them.

The `old-` systems are the previous release, extracted from the git history and run with the installed dependencies.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from tests.bench import async_workloads, restate_server
from tests.bench.bench_deployed import CALLER, is_running, open_servers, run_batch
from tests.bench.members import descendants
from tests.bench.rounds import TWIN
from tests.bench.trees import python_of, tree_of, version_check
from tests.compatibility.releases import PREVIOUS
from tests.support.waiting import until_sync


class System(NamedTuple):
    title: str
    source: str  # of workload.py
    runner: str = "graft"  # the first argument of deployed_caller.py
    has_server: bool = False  # one `graft serve`, with plaintext on loopback
    release: str = ""  # empty for this checkout


SYSTEMS: Final = {
    "library": System("Library", async_workloads.ASYNC),
    "old-library": System(f"Library at {PREVIOUS}", async_workloads.ASYNC, release=PREVIOUS),
    "deployed": System("Deployed", async_workloads.ASYNC, has_server=True),
    "old-deployed": System(f"Deployed at {PREVIOUS}", async_workloads.ASYNC, has_server=True, release=PREVIOUS),
    "restate": System("Restate", async_workloads.RESTATE, "restate"),
    "app": System("App", async_workloads.APP, "app", has_server=True),
    "old-app": System(f"App at {PREVIOUS}", async_workloads.APP, "app", has_server=True, release=PREVIOUS),
    "local-app": System("Local app", async_workloads.APP, "app"),
    "dbos": System("DBOS", async_workloads.DBOS, "dbos"),
    "dag": System("DAG", async_workloads.DAG),
    "old-dag": System(f"DAG at {PREVIOUS}", async_workloads.DAG, release=PREVIOUS),
}
"""In the order of their turns, so that systems that are compared run close together."""


class Running(NamedTuple):
    """A started system, with the program that calls its flows."""

    caller: subprocess.Popen[str]
    code: Path
    address: str  # of the server, if there is one

    def time_runs(self, flow: str, count: int = 1) -> float:
        """Return the seconds that concurrent runs of a flow take. The caller checks their results."""
        return run_batch(self.caller, flow, count)[0]


def system_named(name: str) -> System:
    """Return one of `SYSTEMS`, or its identical twin."""
    system = SYSTEMS[name.removeprefix(TWIN)]
    return system._replace(title=f"{system.title}, twin") if name.startswith(TWIN) else system


def select_available(names: list[str]) -> list[str]:
    """Return the systems that can run here, and print how to get the others."""
    available = []
    for name in names:
        system = system_named(name)
        if problem := _find_problem(system):
            print(f"Skipping {system.title}: {problem}")
        else:
            available.append(name)
    return available


def _find_problem(system: System) -> str:
    if system.runner == "dbos" and not find_spec("dbos"):
        return "use `nox -s bench`, or install it with `pip install dbos`"
    if system.runner == "restate" and not restate_server.is_installed():
        return f"use `nox -s bench`, or install it with `{restate_server.INSTALL}`"
    try:
        tree_of(system.release)
    except pytest.skip.Exception as reason:
        return str(reason)
    return ""


@contextmanager
def open_system(system: System, flows: tuple[str, ...] = ()) -> Iterator[Running]:
    """Start a system in an empty directory, deploying `flows` if it needs that. On exit, wait until it has stopped."""
    others = set(descendants(os.getpid()))
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        code = directory / "code"
        code.mkdir()
        check = "" if system.runner in ("dbos", "restate") else version_check(system.release)
        (code / "workload.py").write_text(system.source + check)
        python = python_of(system.release)
        address = ""
        if system.has_server:
            deployed_flows = () if system.runner == "app" else flows  # An app registers its own.
            address = stack.enter_context(open_servers(python, 1, directory, deployed_flows))
        elif system.runner == "restate":
            address = stack.enter_context(restate_server.open_restate(code, directory))
        command = [*python, str(CALLER), system.runner, *filter(None, [address])]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        caller = stack.enter_context(subprocess.Popen(command, cwd=code, **pipes))
        yield Running(caller, code, address)
        # The other systems may have started more processes in the meantime.
        others.update(*map(descendants, others))
        processes = set(descendants(os.getpid())) - others
    until_sync(lambda: not any(map(is_running, processes)))
