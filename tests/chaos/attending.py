"""A simulated operator who unblocks waiting runs through the CLI."""

from __future__ import annotations

import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

import trio

from graft.api.runs import RunView, StepView
from graft.statuses import HOST_LOST, MAY_STILL_RUN
from tests.chaos.evidence import read_evidence
from tests.chaos.fleet import Fleet
from tests.support.forking import graft_command

LOST: Final = ("it lost its member", HOST_LOST)  # exceeded `max_lost`, which is expected under faults
FAULTS: Final = ("gave up", "internal")  # must never occur in this workload


async def attend(fleet: Fleet, evidence_file: Path, run: RunView) -> None:
    """Unblock a run, or raise AssertionError if it waits for an unexpected reason.

    Command results are ignored because members may crash at any time. The caller polls the run again.
    """
    step = next(in_doubt(run.steps), None)
    waiting = run.waiting or ""
    if step is not None:
        key = f"{run.run_id}:{step.path}"
        did = any(execution.key == key and execution.did is not None for execution in read_evidence(evidence_file))
        await command(fleet, "resolve", f"{run.run_id}/{step.path}", "--did" if did else "--did-not")
    elif any(text in waiting for text in (*LOST, MAY_STILL_RUN)):  # an undo: a lost disk confirms nothing
        await command(fleet, "retry", run.run_id)
    else:  # a full disk pauses runs, and other runs wait for their concurrency keys
        assert not any(fault in waiting for fault in FAULTS), f"{run.run_id} waits for a person: {waiting}"
        await trio.sleep(0.5)


async def command(fleet: Fleet, *words: str) -> None:
    program = [*graft_command(), *words, "-q", *fleet.flags()]
    await trio.run_process(program, check=False, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def in_doubt(steps: Iterable[StepView]) -> Iterator[StepView]:
    for step in steps:
        if step.status == "uncertain":
            yield step
        yield from in_doubt(step.children)
