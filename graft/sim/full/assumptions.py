"""The tips about what a task assumes: that its process keeps its memory, and that a repeated DELETE succeeds.

A trial that has relied on one of these is run again without it. A variable may be a fake, and a service may accept the
repeat, so a different outcome is no finding. The extra run contributes nothing else to the report.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from attrs import evolve

from graft.errors import UsageError
from graft.sim.flow.review.records import Tip
from graft.sim.flow.world import FlowTrial
from graft.sim.full.environment import FinishedRun, RunEnvironment, Script
from graft.sim.full.idempotency import SAMPLES
from graft.sim.full.interleaving import outcome_differences
from graft.utilities.safe_text import one_line

_PASS_VALUES: Final = (
    "a step may run in a new process, so return the value and pass it to the next task, store it in a database, or "
    "load it in each task that needs it"
)
_ACCEPT_404: Final = "treat a 404 as success, because an earlier try may have deleted the resource"


def assumption_tips(run: RunEnvironment, rerun: Callable[[FlowTrial, Script], FinishedRun]) -> Iterator[Tip]:
    """Yield a tip for each assumption on which the outcome of a trial with only named faults depends."""
    world = run.world
    if world.trial.only is None or world.run_fault or world.checker.findings:
        return
    repeat = partial(rerun, world.trial)
    if run.memory is not None and run.memory.changed and (problem := _problem(run, repeat, Script(loses_memory=True))):
        names = ", ".join(f"`{name}`" for name in sorted(run.memory.changed))
        message = f"a crash loses what tasks keep in module variables ({names}), and then {problem}"
        yield Tip("lost_memory", "", message, _PASS_VALUES, "")
    if (call := run.router.repeated_delete) and (problem := _problem(run, repeat, Script(deletes_once=True))):
        message = f"`{call.name}` repeats a DELETE, which many services answer with 404, and then {problem}"
        yield Tip("repeated_delete", call.name, message, _ACCEPT_404, world.checker.locations.get(call.path, ""))


def _problem(run: RunEnvironment, repeat: Callable[[Script], FinishedRun], script: Script) -> str:
    """Describe how a script changes the outcome of a run, or return ""."""
    try:
        actual = repeat(script)
        # A run that succeeds has handled its errors.
        for key, error in actual.errors.items() if actual.status != "succeeded" else ():
            if key in run.finished.returned:
                return one_line(f"`{run.latest[key].name}` failed with {error[:300]}")
        if actual.status == "failed" and run.finished.status == "succeeded":
            return "the run failed"
        if script.deletes_once:
            # A task may rightly report that there was nothing to delete.
            actual = evolve(actual, outputs=run.finished.outputs, published=run.finished.published)
        if not outcome_differences(actual, [run.finished]):
            return ""
        differences = outcome_differences(actual, [repeat(Script(sample)) for sample in range(SAMPLES)])
    except UsageError as error:
        return one_line(f"the run could not be simulated: {error.message}")
    return one_line(f"the run {differences[0].describe()}") if differences else ""
