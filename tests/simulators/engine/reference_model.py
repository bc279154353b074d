"""A naive reference model of flat flows, written from the language definition independently of the engine.

Its input is the ordered attempt outcomes. A node is `waiting`, `running` or in a final status. Nodes that never start
because the flow is stopping count as `cancelled`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from graft.plan import Node
from graft.plan.error_types import matches

End = tuple[str, str, str]
"""A node name, the status of its attempt, and the error type."""

BAD = ("failed", "timed_out")
FINISHED = ("succeeded", "skipped", "cancelled", *BAD)


class FlatFlow:
    """The model of a flow's body, or of its `finally` block (`is_last`), which continues after a failure.

    `outcome` is the run's status, or "" while it is undecided.
    """

    def __init__(self, nodes: Iterable[Node], *, is_last: bool = False, fail_fast: bool = True) -> None:
        self.nodes = {node.name: node for node in nodes}
        self.is_last = is_last
        self.fail_fast = fail_fast
        self.blocked: set[str] = set()  # nodes downstream of an uncaught failure
        self.status = dict.fromkeys(self.nodes, "waiting")
        self.losers: set[str] = set()  # race losers
        self.caught: set[str] = set()  # handlers that were triggered
        self.caught_by: dict[str, str] = {}  # the handler of each caught failure
        self.follows: dict[str, set[str]] = {}  # for each node whose join rule was met: the handlers before it
        self.started: set[str] = set()  # nodes that get an attempt
        self.outcome = ""
        self.is_ending = False

    def agrees_with(self, actual: Mapping[str, str]) -> bool:
        """Return whether the statuses match the model.

        A race entrant that never started may be skipped in the same entry that decides the race, so it can be either
        skipped or cancelled.
        """
        raced = {name for node in self.nodes.values() if node.join == "any_succeeded" for name in node.needs}
        either = {"skipped", "cancelled"}
        return actual.keys() == self.status.keys() and all(
            actual[name] == status or (name in raced - self.started and {actual[name], status} == either)
            for name, status in self.status.items()
        )

    def evaluate(self, ends: Iterable[End]) -> None:
        ends = tuple(ends)
        self.started = {name for name, _, _ in ends}
        self._propagate()
        for name, status, error in ends:
            self._end(self.nodes[name], status, error)
            self._propagate()
        for name, status in self.status.items():
            if status == "running":  # it never got a slot
                assert self.is_ending or name in self.losers, f"{name} should have run"
                self.status[name] = "cancelled"
        self.outcome = self.outcome or "succeeded"

    def _end(self, node: Node, status: str, error: str) -> None:
        assert self.status[node.name] == "running", f"{node.name} finishes while {self.status[node.name]}"
        if (self.is_ending or node.name in self.losers) and status != "succeeded":
            status = "cancelled"
        self.status[node.name] = status
        if self.is_ending:
            return
        if status in BAD:
            handler = next((catch.to for catch in node.catch if any(matches(on, error) for on in catch.on)), None)
            if handler is not None:
                self.caught.add(handler)
                self.caught_by[node.name] = handler
            elif node.on_failure == "fail" and not self.fail_fast:
                self.outcome = "failed"
                self._block_after(node)
            elif node.on_failure == "fail":
                self.outcome, self.is_ending = "failed", not self.is_last
        if status == "cancelled" and node.name not in self.losers and not self.is_last:
            self.outcome = self.outcome or "cancelled"
        if node.ends == "failed" and status != "skipped":
            self.outcome = "failed"

    def _block_after(self, node: Node) -> None:
        handlers = {catch.to for catch in node.catch}
        for other in self.nodes.values():
            if other.name not in self.blocked and (node.name in (*other.needs, *other.after) or other.name in handlers):
                self.blocked.add(other.name)
                self._block_after(other)

    def _propagate(self) -> None:
        """Propagate statuses to a fixed point."""
        before = None
        while before != self.status:
            before = dict(self.status)
            for node in self.nodes.values():
                if self.status[node.name] == "waiting":
                    self.status[node.name] = "cancelled" if self.is_ending else self._next(node)
                    if self.status[node.name] == "running":
                        self.follows[node.name] = self._handlers_before(node.name) | ({node.name} & self.caught)
                    if self.status[node.name] == "running" and node.join == "any_succeeded":
                        self._cancel_losers(node)

    def _next(self, node: Node) -> str:
        if node.name in self.blocked:
            return "skipped"
        catchers = [other.name for other in self.nodes.values() if any(catch.to == node.name for catch in other.catch)]
        others = [self.status[name] for name in node.after if name not in catchers]
        if catchers:
            if node.name in self.caught:
                return "running" if all(status in FINISHED for status in others) else "waiting"
            return "skipped" if all(self.status[name] in FINISHED for name in catchers) else "waiting"
        if not all(status in FINISHED for status in others):
            return "waiting"
        return self._joined(node)

    def _joined(self, node: Node) -> str:
        """Return whether a node is `running`, `waiting` or `skipped`, by its join rule and its `needs`."""
        # Losing a race is not a failure, although any other cancellation counts as one.
        needs = ["skipped" if name in self.losers and self.status[name] == "cancelled" else self.status[name]
                 for name in node.needs]  # fmt: skip
        if not needs:
            return "running"
        all_finished = all(status in FINISHED for status in needs)
        has_failed = any(status in (*BAD, "cancelled") for status in needs)
        has_succeeded = "succeeded" in needs
        may_skip = all_finished or None in self._failures_before(node.name)
        match node.join:
            case "none_failed":
                if has_failed:
                    return "skipped" if may_skip else "waiting"
                if not self._failures_before(node.name) <= self._handlers_before(node.name):
                    return "skipped" if may_skip else "waiting"
                return ("running" if has_succeeded else "skipped") if all_finished else "waiting"
            case "all_succeeded":
                if has_failed or "skipped" in needs:
                    return "skipped" if may_skip else "waiting"
                return "running" if all_finished else "waiting"
            case "all_done":
                return "running" if all_finished else "waiting"
            case "any_succeeded":
                return "running" if has_succeeded else "skipped" if all_finished else "waiting"
            case "any_failed":
                return "running" if has_failed else "skipped" if all_finished else "waiting"

    def _has_failed(self, name: str) -> bool:
        return self.status[name] in (*BAD, "cancelled") and name not in self.losers

    def _failures_before(self, name: str) -> set[str | None]:
        """Return the handler, or None, of each failure that reaches a node through nodes that their joins skipped."""
        found: set[str | None] = set()
        for need in self.nodes[name].needs:
            if self._has_failed(need):
                found.add(self.caught_by.get(need))
            elif self.status[need] == "skipped" and need not in self.follows and self.nodes[need].join != "any_failed":
                found |= self._failures_before(need)
        return found

    def _handlers_before(self, name: str) -> set[str]:
        """Return the triggered handlers that a node follows, other than through a node that their failure blocks."""
        found = set[str]()
        needs = [need for need in self.nodes[name].needs if self.status[need] in FINISHED]
        catchers = [other.name for other in self.nodes.values() if any(catch.to == name for catch in other.catch)]
        for source in (*needs, *(catcher for catcher in catchers if self.status[catcher] in FINISHED)):
            found |= self.follows[source] if source in self.follows else self._handlers_before(source)
        if self.status[name] == "skipped" and self.nodes[name].join != "any_failed":
            found -= {self.caught_by.get(need) for need in needs}
        return found

    def _cancel_losers(self, race: Node) -> None:
        """Cancel the unfinished entrants of a race, unless another node depends on them."""
        for name in race.needs:
            dependents = [
                other.name
                for other in self.nodes.values()
                if name in (*other.needs, *other.after) and other.name != race.name
                and not any(catch.to == other.name for catch in self.nodes[name].catch)
            ]  # fmt: skip
            if self.status[name] not in FINISHED and all(
                self.status[dependent] in FINISHED for dependent in dependents
            ):
                self.losers.add(name)
                has_attempt = (
                    self.status[name] == "running" and name in self.started and self.nodes[name].action.is_task
                )
                if not has_attempt:  # otherwise wait for the attempt to finish
                    self.status[name] = "cancelled"
