"""The runs in a simulation: one by default, several with `[[sim.runs]]`, and the others that they cooperate with."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec
from attrs import asdict, define, frozen
from msgspec.structs import replace

from graft.engine.commands import StartRun
from graft.ids import HOOK_MARK
from graft.sim.flow.cooperation.interaction import Reply
from graft.statuses import FINAL

FIRST: Final = "run"  # the id of the first run
LATER: Final = "/"  # marks the ids of later runs; not valid in user-supplied ids


@frozen(eq=False)
class RunStart:
    """A run to start `after_us` after the previous one."""

    command: StartRun
    params: dict[str, Any]
    after_us: int = 0

    @property
    def id(self) -> str:
        return self.command.run_id


@define(eq=False)
class SimulatedRun:
    """The observed state of a run. `no` is its engine number once it has started, and `outputs` is JSON."""

    start: RunStart
    no: int = 0
    status: str = "running"
    error: str = ""
    outputs: bytes | None = None
    flow: str = ""
    alias: str = ""

    @property
    def is_finished(self) -> bool:
        return self.status in FINAL

    def decoded_outputs(self) -> Any:
        """Return the outputs, or None if the run has not succeeded."""
        return msgspec.json.decode(self.outputs) if self.outputs and self.status == "succeeded" else None


@frozen
class RunReport:
    """The state of a simulated run.

    Attributes:
        id: Its id.
        alias: Its alias, or "".
        flow: The name of its flow.
        status: Its status.
        error: A summary of its error, or "".
        outputs: Its outputs, or None if it has not succeeded.
        state: The fields that it has published.
        replies: The outcomes of the requests to it, in the order of their arrival.
        stream: The chunks that its tasks have emitted, without those of attempts that were repeated.
    """

    id: str
    alias: str
    flow: str
    status: str
    error: str
    outputs: Any
    state: dict[str, Any]
    replies: tuple[Reply, ...]
    stream: tuple[Any, ...]

    def facts(self) -> dict[str, Any]:
        """Return the table that invariants read. In expressions, `state` is the shared state of a DAG flow."""
        facts = asdict(self, recurse=False)
        facts["published"] = facts.pop("state")
        facts["replies"] = [asdict(reply, recurse=False) for reply in self.replies]
        facts["stream"] = list(self.stream)
        return facts


def duplicate(starts: Sequence[RunStart]) -> RunStart:
    """Return a further run with the params of the first."""
    return RunStart(replace(starts[0].command, run_id=run_id(len(starts) + 1)), starts[0].params)


def run_id(number: int) -> str:
    return FIRST if number == 1 else f"{FIRST}{LATER}{number}"


def display_run(run: str) -> str:
    """Return a run's display name: `run`, `run-2`, `run-3`."""
    return run.replace(LATER, "-")


class RunLabels:
    """The names of the runs in traces and faults. `others` has those of the other runs by id, such as `ship.1`."""

    def __init__(self) -> None:
        self.others: dict[str, str] = {}

    def run(self, run: str) -> str:
        return self.others.get(run) or display_run(run)

    def path(self, run: str, path: str) -> str:
        """Return a path that is unique across runs, such as `run-2:charge`. Hooks belong to their caller."""
        run = run.partition(HOOK_MARK)[0]
        return f"{self.run(run)}:{path}" if LATER in run or run in self.others else path
