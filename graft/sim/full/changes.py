"""The changes that each real step makes to the state, found by a snapshot before and after it.

A snapshot is taken only while no task runs, because a task may hold a lock. Calls that overlap thus share one change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple

from graft.ids import TRANSACTIONS_TABLE
from graft.sim.flow.review.records import Change, Item, State, StateHistory
from graft.sim.flow.review.undos import FILES
from graft.sim.full.calls import TaskCall
from graft.sim.full.snapshots import BYTE, DELETED_FILES, NEW_FILES, Snapshot

MAX_CALLS: Final = 64  # of a run; each costs a snapshot


class _Period(NamedTuple):
    calls: Sequence[TaskCall]
    before: Snapshot
    after: Snapshot


class ChangeRecorder:
    """The recorder of one run.

    Args:
        capture: Takes a snapshot.
        has_other_writers: The state can also change between calls, as that of a model does.
    """

    def __init__(self, capture: Callable[[], Snapshot], *, has_other_writers: bool) -> None:
        self._capture = capture
        self._has_other_writers = has_other_writers
        self._periods: list[_Period] = []
        self._latest: Snapshot | None = None
        # The calls since the latest snapshot, and the number of those that still run.
        self._calls: list[TaskCall] = []
        self._running = 0
        self._call_count = 0

    @property
    def is_exhausted(self) -> bool:
        return self._call_count > MAX_CALLS

    @contextmanager
    def recording(self, call: TaskCall) -> Iterator[None]:
        """Record the change of the call that the block makes."""
        self._call_count += 1
        if self.is_exhausted:
            yield
            return
        if self._latest is None or (self._has_other_writers and not self._running):
            self._latest = self._capture()
        self._calls.append(call)
        self._running += 1
        try:
            yield
        finally:
            self._running -= 1
            if not (self._running or self.is_exhausted):
                self._periods.append(_Period(self._calls, self._latest, self._capture()))
                self._latest = self._periods[-1].after
                self._calls = []

    def history(self, original: Callable[[str], Snapshot], fake_users: Container[str]) -> StateHistory:
        """Return the changes by step.

        Args:
            original: Captures a file as it was before the run.
            fake_users: The names of the steps that have used a fake.
        """
        if self.is_exhausted or not self._periods:
            return StateHistory()
        snapshots = [snapshot for period in self._periods for snapshot in (period.before, period.after)]
        parts = {name: contents for snapshot in snapshots for name, contents in snapshot.items()}
        # A snapshot lacks the files that were not written yet.
        files = {contents.file for contents in parts.values()} - {""}
        files.update(name for snapshot in snapshots for name in _listed(snapshot, DELETED_FILES))
        originals = {file: original(file) for file in sorted(files)}
        filled = {
            contents.file
            for snapshot in (*snapshots, *originals.values())
            for name, contents in snapshot.items()
            if contents.items or name != contents.file
        }
        changes: dict[str, Change] = {}
        after = State()
        for period in self._periods:
            before = _state(period.before, originals, filled)
            after = _state(period.after, originals, filled)
            # The changes of steps that overlap cannot be told apart, so each gets all of them, marked as shared.
            is_shared = len({call.path for call in period.calls}) > 1
            for call in period.calls:
                flags = (is_shared, call.has_returned, bool(call.error), call.name in fake_users)
                change = Change(before, after - before, before - after, *flags)
                earlier = changes.get(call.path)
                changes[call.path] = change if earlier is None else _combined(earlier, change)
        return StateHistory(changes, after)


def _listed(snapshot: Snapshot, name: str) -> list[str]:
    return list(snapshot[name].items) if name in snapshot else []


def _state(snapshot: Snapshot, originals: dict[str, Snapshot], filled: set[str]) -> State:
    """Return the items of a snapshot, and of the original files that it lacks. `filled` files are not always empty."""
    known = {contents.file for contents in snapshot.values()}.union(_listed(snapshot, DELETED_FILES))
    parts = {name: contents for name, contents in snapshot.items() if name not in (NEW_FILES, DELETED_FILES)}
    for file, original in originals.items():
        parts |= {} if file in known else original
    state = Counter[Item]()
    for name, contents in parts.items():
        if name.endswith(f":{TRANSACTIONS_TABLE}"):  # The keys that `graft.database` records are no effect of a step.
            continue
        if contents.file and contents.file not in filled:
            state[Item(FILES, contents.file)] = 1
        for text, count in contents.items.items():
            state[Item(name, text)] = 1 if contents.unit == BYTE else count
    return state


def _combined(first: Change, second: Change) -> Change:
    """Return the change of two attempts of one step."""
    added = first.added + second.added
    removed = first.removed + second.removed
    return Change(
        first.before,
        added - removed,
        removed - added,
        first.is_shared or second.is_shared,
        second.has_returned and (first.has_returned or not first.parts),
        second.has_raised,
        second.uses_fake,
    )
