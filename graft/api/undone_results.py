"""Detection of results that an undo has invalidated, in their own run or in another one.

`--from` and `--only` copy a result between runs of one flow that agree on the params behind it, and a copy does not
record its origin. So the check is conservative: a result is invalid if any of these runs undid the node after the
result was produced. A copy dates from the node's last real execution before it was made. The check reads events,
because a retry deletes the records of undo steps.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from graft.api.runs import EventView, RunSummary, RunView, StepView
from graft.plan.targets import params_behind
from graft.plan.undo_blocks import SUFFIX, undoable
from graft.statuses import REUSED

ABANDONED: Final = ("cancelled", "skipped")  # statuses of an undo that may have left the effect in place


def undo_targets(path: str) -> tuple[str, ...]:
    """Return the root node, and its item, that the undo step at `path` invalidates; nothing for any other step."""
    name, bracket, rest = path.partition("/")[0].partition("[")
    if not name.endswith(SUFFIX):
        return ()
    name = name.removesuffix(SUFFIX)
    return (name, f"{name}[{rest.partition(']')[0]}]") if bracket else (name,)


def have_same_values(params: Mapping[str, Any], others: Mapping[str, Any], names: Iterable[str]) -> bool:
    return all(params.get(name) == others.get(name) for name in names)


class ReuseCheck:
    """A check of the results of `steps`, which are root steps of `run`, or their items."""

    def __init__(self, run: RunView, steps: Iterable[StepView]) -> None:
        plan = run.plan
        names = {plan.root.nodes[ordinal].name for ordinal in undoable(plan.blocks)[0]}
        steps = [step for step in steps if step.node in names and step.status == "succeeded"]
        self._recorded = {step.path: step.ended_at or 0 for step in steps}
        self._produced = {step.path: 0 if step.reason == REUSED else step.ended_at or 0 for step in steps}
        self._undos: list[tuple[str, EventView]] = []
        self._params = run.params
        behind = {name: params_behind(plan, [name]) for name in names}
        self._params_behind = {step.path: behind[step.node] for step in steps}

    @property
    def is_needed(self) -> bool:
        """True if any of the results can be undone at all."""
        return bool(self._produced)

    def concerns(self, run: RunSummary) -> bool:
        """Return whether `run` may have produced or undone one of the results."""
        return any(run.ended_at is None or run.ended_at >= produced for produced in self._produced.values())

    def shared_with(self, run: RunView) -> set[str]:
        """Return the paths of the results that the params of `run` allow it to have too."""
        behind = self._params_behind
        return {path for path, names in behind.items() if have_same_values(run.params, self._params, names)}

    def read(self, events: Iterable[EventView], paths: set[str]) -> None:
        """Process the history of a run that may share the results at `paths`."""
        latest: dict[str, EventView] = {}
        undos: list[EventView] = []
        recorded = {path: self._recorded[path] for path in paths}
        for event in events:
            if event.attempt and undo_targets(event.path):
                latest[event.path] = event
                if event.what == "succeeded":
                    undos.append(latest.pop(event.path))
            elif event.what == "succeeded" and event.reason != REUSED and event.at <= recorded.get(event.path, -1):
                self._produced[event.path] = max(self._produced[event.path], event.at)
        undos += (event for event in latest.values() if event.what not in ABANDONED)
        self._undos += ((path, event) for event in undos for path in undo_targets(event.path) if path in paths)

    def undone(self) -> Iterator[tuple[str, str]]:
        """Yield the path of each invalid result with the id of a run that undid it."""
        return ((path, event.run_id) for path, event in self._undos if event.at >= self._produced[path])
