"""The runs in a simulation: one by default, or several concurrent ones with `[[sim.runs]]`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from attrs import define, frozen
from msgspec.structs import replace

from graft.engine.commands import StartRun
from graft.ids import HOOK_MARK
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

    @property
    def is_finished(self) -> bool:
        return self.status in FINAL


def duplicate(starts: Sequence[RunStart]) -> RunStart:
    """Return a further run with the params of the first."""
    return RunStart(replace(starts[0].command, run_id=run_id(len(starts) + 1)), starts[0].params)


def run_id(number: int) -> str:
    return FIRST if number == 1 else f"{FIRST}{LATER}{number}"


def display_run(run: str) -> str:
    """Return a run's display name: `run`, `run-2`, `run-3`."""
    return run.replace(LATER, "-")


def display_path(run: str, path: str) -> str:
    """Return a path that is unique across runs, such as `charge` or `run-2:charge`. Hooks belong to their caller."""
    run = run.partition(HOOK_MARK)[0]
    return f"{display_run(run)}:{path}" if LATER in run else path
