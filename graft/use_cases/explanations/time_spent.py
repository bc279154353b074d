"""A breakdown of the critical path by activity, derived from the run's history."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from typing import Final

from graft.api.runs import EventView
from graft.reasons import parse_reason
from graft.statuses import (
    AWAITS_THREAD,
    BETWEEN_ITERATIONS,
    CHECK_DELAYED,
    DEADLINE,
    FINAL,
    INTERRUPTED,
    SLEEPING,
    STATUSES,
)
from graft.use_cases.explanations.critical_path import PathLink
from graft.use_cases.explanations.run_tree import RunTree

ACTIVITIES: Final = {
    "ran": "running a step",
    "lost": "running an attempt that was lost",
    "slot": "queued for a slot",
    "pool": "queued for a pool or a slot",
    "key": "waiting for a `concurrency` key",
    "backoff": "backing off after a failure",
    "timer": "sleeping or waiting between iterations",
    "member": "waiting for a member that can run the step",
    "worker": "waiting for a worker of its app",
    "person": "waiting for a user",
    "signal": "waiting for a signal",
    "run": "waiting for another run",
    "doubt": "blocked by an uncertain step",
    "paused": "the run was paused",
    "held": "the run was interrupted",
    "ended": "finished, until it was retried",
    "between": "between steps",
}
"""The stable activity codes and their meanings. They partition the duration of a run."""


Interval = tuple[int, int, str]
"""(start, end, activity code)"""


class TimeSpent:
    """The activities along a critical path. `events` is the run's history, in order."""

    def __init__(self, tree: RunTree, links: Iterable[PathLink], events: Iterable[EventView]) -> None:
        self._tree = tree
        paths = {""}.union(*((link.path, *tree.scopes(link.path)) for link in links))
        functions = (step.path for step in tree.steps.values() if step.kind == "python" and tree.is_function(step))
        self._functions = {tree.scope(path): path for path in functions}
        paths.update(self._functions.values())
        self._events: dict[str, list[EventView]] = {path: [] for path in paths}
        self._timestamps: dict[str, list[int]] = {path: [] for path in paths}
        pauses: list[EventView] = []
        latest = 0
        for event in events:
            latest = max(latest, event.at)  # the clock may have been set back
            if event.path in paths and event.what in STATUSES:
                self._events[event.path].append(event)
                self._timestamps[event.path].append(latest)
            elif event.what == "paused" and not event.path:
                pauses.append(event)
        self.idle = list(self._pauses(pauses))

    def _pauses(self, events: list[EventView]) -> Iterator[Interval]:
        """Yield the intervals during which the run was suspended."""
        last = 0
        for since, end in self._tree.view.idle:
            until = end or max(last, since, 1 << 62)
            reason = next((event.reason for event in events if since <= event.at <= until), "")
            kind = "ended" if self._had_finished(since) else "held" if reason in ("", INTERRUPTED) else "paused"
            yield max(last, since), max(last, until), kind
            last = max(last, until)

    def _had_finished(self, timestamp: int) -> bool:
        at = bisect_right(self._timestamps[""], timestamp)
        return at > 0 and self._events[""][at - 1].what in FINAL

    def breakdown(self, link: PathLink) -> dict[str, int]:
        """Return milliseconds per activity. They sum to the length of the link."""
        spent: dict[str, int] = {}
        function = self._functions.get(link.path) if link.is_between else None  # it runs between calls, or is parked
        path = function or link.path
        for since, until, kind in self._intervals(path, link.since, link.until, is_between=link.is_between):
            for start, end, activity in self._without_pauses(since, until, kind):
                spent[activity] = spent.get(activity, 0) + end - start
        return spent

    def _intervals(self, path: str, since: int, until: int, *, is_between: bool) -> Iterator[Interval]:
        """Yield a step's activities. The time before its first event is attributed to its scope."""
        events, timestamps = self._events[path], self._timestamps[path]
        at = bisect_right(timestamps, since) - 1
        if at < 0:
            first_event_at = min(timestamps[0], until) if timestamps else until
            if path:
                yield from self._intervals(self._tree.scope(path), since, first_event_at, is_between=True)
            else:
                yield since, first_event_at, "between"
            since, at = first_event_at, 0
        while since < until:
            end = min(timestamps[at + 1], until) if at + 1 < len(events) else until
            if since < end:
                yield since, end, self._kind(path, at, is_between=is_between)
            since, at = max(since, end), at + 1

    def _kind(self, path: str, at: int, *, is_between: bool) -> str:
        event = self._events[path][at]
        reason = parse_reason(event.reason)
        match event.what:
            case "running" | "cancelling":
                if is_between or not path:
                    return "between"
                was_lost = any(parse_reason(after.reason).is_lost for after in self._events[path][at + 1 : at + 2])
                return "lost" if was_lost else "ran"
            case "queued" if reason.kind == "delayed":
                return "timer"
            case "queued" if not path or reason.kind == "key_wait":  # Any other run waits for its key.
                return "key"
            case "queued" if reason.kind == "directory_wait":
                return "run"
            case "queued":
                node = self._tree.node(self._tree.steps[path])
                return "pool" if node is not None and node.uses else "slot"
            case "backing_off":
                return "backoff"
            case "waiting" if event.reason in (SLEEPING, BETWEEN_ITERATIONS, CHECK_DELAYED, DEADLINE):
                return "timer"
            case "waiting" if reason.kind == "awaiting":
                return "between"
            case "waiting" if reason.kind == "signal":
                return "signal"
            case "waiting" if reason.kind == "peer":
                return "run"
            case "waiting" if reason.subkind == "no_app_worker" or event.reason == AWAITS_THREAD:
                return "worker"
            case "waiting":
                return "member" if reason.kind == "unplaceable" else "person"
            case "uncertain":
                return "doubt"
        return "between"

    def _without_pauses(self, since: int, until: int, kind: str) -> Iterator[Interval]:
        """Split an interval at the run's pauses. A running step keeps running through a user's pause."""
        for begin, end, reason in self.idle:
            if kind == "ran" and reason == "paused":
                continue
            begin, end = max(begin, since), min(end, until)
            if begin < end:
                if since < begin:
                    yield since, begin, kind
                yield begin, end, reason
                since = end
        if since < until:
            yield since, until, kind
