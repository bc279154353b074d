"""A harness that runs one node on a worker and returns its outcome."""

from __future__ import annotations

import itertools
import json
from pathlib import Path
from typing import Any

import pytest
import trio
from attrs import define, field

from graft.api.logs import RESTART_NOTE
from graft.expressions import ProgramCache
from graft.plan import DeclaredSecret, ErrorRecord, Node
from graft.plan.actions import PythonAction, RunAction
from graft.worker.assignment import Assignment, Outcome
from graft.worker.hosts.pool import HostedWorker
from graft.worker.logs.store import LogStore
from graft.worker.worker import Worker
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS

MIB = 1024 * 1024

everywhere = pytest.mark.parametrize(
    "place", ["here", pytest.param("hosted", marks=pytest.mark.release)], indirect=True
)
"""Runs a test against `Worker` and, before a release, against `HostedWorker`, whose host runs the same code."""

everywhere_in_ci = pytest.mark.parametrize("place", ["here", "hosted"], indirect=True)
"""Always runs a test against both. Use it for features that involve the member or the messages to its hosts."""


def for_release(*cases: Any) -> list[Any]:
    """Return further cases of an expensive test, which only `nox -s release` runs."""
    return [pytest.param(*(case if type(case) is tuple else [case]), marks=pytest.mark.release) for case in cases]


long_grace = pytest.mark.parametrize("grace_ms", [4 * 1000 * int(DEFAULT_TIMEOUT_SECONDS)], ids=["long grace"])
"""A grace period so long that the test times out unless SIGTERM stops the process."""


def const(value: Any) -> Any:
    """Return the expression tree of a JSON literal."""
    if isinstance(value, dict):
        return ("dict", *((("const", key), const(child)) for key, child in value.items()))
    if isinstance(value, list):
        return ("list", *map(const, value))
    return ("const", value)


@define
class Bench:
    """A harness that runs attempts from start to outcome, as in `await bench.run(command)`."""

    worker: Worker | HostedWorker
    base: Path
    values: dict[str, Any] = field(factory=dict)
    secrets: dict[str, DeclaredSecret] = field(factory=dict)
    programs: ProgramCache = field(factory=ProgramCache)
    max_result_bytes: int = MIB
    settled: list[tuple[Assignment, Outcome]] = field(factory=list)
    tokens: Any = field(factory=lambda: itertools.count(1))

    @property
    def logs(self) -> LogStore:
        return self.worker.logs

    @property
    def supervisor_pid(self) -> int | None:
        """The PID of the process supervisor, or None if it is not running."""
        worker = self.worker
        return (worker._supervisor if isinstance(worker, HostedWorker) else worker._resources.supervisor).pid

    def assign(self, action: Any, *, run_no: int = 1, attempt: int = 1, path: str = "step", **node: Any) -> Assignment:
        return Assignment(
            run_id="r1",
            key=(run_no, 0, 0),
            token=next(self.tokens),
            attempt=attempt,
            path=path,
            node=Node(path.split("[")[0], action, **node),
            lookup=self.values.__getitem__,
            secrets=self.secrets,
            base=self.base,
            idempotency_key="key-1",
            programs=self.programs,
            max_result_bytes=self.max_result_bytes,
        )

    def start(self, assignment: Assignment) -> Pending:
        pending = Pending(self, assignment)
        self.worker.start(assignment, pending.settle)
        return pending

    async def do(self, action: Any, **node: Any) -> Outcome:
        return await self.start(self.assign(action, **node)).wait()

    async def run(self, command: str, **action: Any) -> Outcome:
        """Run a shell command. `env` and `stdin` are plain values, not trees."""
        for name in action.keys() & {"env", "stdin"}:
            action[name] = const(action[name])
        return await self.do(RunAction(command, **action))

    async def call(self, target: str, /, *, isolation: Any = "thread", **arguments: Any) -> Outcome:
        return await self.do(PythonAction(target, const(arguments), isolation))

    def log(self, path: str = "step") -> list[str]:
        """Return the step's log as lines such as `out hello`, without the markers between the bench's attempts."""
        lines = (line for line in self.logs.read("r1", path) if line.text != RESTART_NOTE)
        return [f"{line.stream}{'+' if line.continues else ''} {line.text}" for line in lines]


@define
class Pending:
    bench: Bench
    assignment: Assignment
    ended: trio.Event = field(factory=trio.Event)
    outcome: Outcome | None = None

    def settle(self, assignment: Assignment, outcome: Outcome) -> None:
        assert self.outcome is None, "settled twice"
        assert assignment is self.assignment
        self.outcome = outcome
        self.bench.settled.append((assignment, outcome))
        self.ended.set()

    async def wait(self, seconds: float = DEFAULT_TIMEOUT_SECONDS) -> Outcome:
        with trio.fail_after(seconds):
            await self.ended.wait()
        assert self.outcome is not None
        return self.outcome

    def cancel(self) -> None:
        self.bench.worker.cancel(self.assignment.key, self.assignment.token)


def value(outcome: Outcome) -> Any:
    assert outcome.status == "succeeded", outcome.error
    return json.loads(outcome.value or b"")


def error(outcome: Outcome) -> ErrorRecord:
    assert outcome.status == "failed"
    assert outcome.error is not None
    return outcome.error
