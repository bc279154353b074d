"""Model-based tests of the log, using plain collections of entries and pending writes."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from graft.raft import Entry, EntryKind
from graft.raft.effects import Persist, merge
from graft.raft.log import Log


def entry(index: int, term: int, size: int = 0) -> Entry:
    return Entry(index, term, EntryKind.COMMAND, b"x" * size)


class LogMachine(RuleBasedStateMachine):
    """The log and its model: all `entries`, the pending `writes`, and the synced entries on `disk`."""

    @initialize(window=st.sampled_from([0, 100, 10_000]))
    def begin(self, window: int) -> None:
        self.log = Log(1, 0, ((0, 0),), window)
        self.entries: dict[int, Entry] = {}
        self.disk: dict[int, Entry] = {}
        self.writes: list[Persist] = []
        self.ticket = 0
        self.term = 1

    def order(self) -> None:
        """Queue a write, as the core does at the end of a call."""
        log = self.log
        if log.submitted != log.last or log.truncated_from is not None:
            self.ticket += 1
            entries = log.take_unwritten(self.ticket)
            self.writes.append(Persist(self.ticket, entries, log.truncated_from))
            log.truncated_from = None

    @rule(count=st.integers(1, 4), newer=st.booleans(), size=st.integers(0, 60))
    def append(self, count: int, newer: bool, size: int) -> None:
        self.term += newer
        last = self.log.last
        new = [entry(last + i, self.term, size) for i in range(1, count + 1)]
        self.log.append(new)
        self.entries.update({e.index: e for e in new})
        self.order()

    @precondition(lambda self: self.log.last >= self.log.first)
    @rule(data=st.data(), again=st.booleans())
    def truncate(self, data: st.DataObject, again: bool) -> None:
        """Truncate and optionally append the same entries again, as a later leader might."""
        index = data.draw(st.integers(self.log.first, self.log.last))
        gone = [self.entries.pop(i) for i in range(index, self.log.last + 1)]
        self.log.truncate(index)
        if again:
            self.log.append(gone)
            self.entries.update({e.index: e for e in gone})
        self.order()

    @precondition(lambda self: self.writes)
    @rule(data=st.data())
    def sync(self, data: st.DataObject) -> None:
        """Merge some writes into one transaction and acknowledge it."""
        count = data.draw(st.integers(1, len(self.writes)))
        done, self.writes = self.writes[:count], self.writes[count:]
        whole = merge(done)
        if whole.truncate_from is not None:
            self.disk = {i: e for i, e in self.disk.items() if i < whole.truncate_from}
        for e in whole.entries:
            assert e.index == max(self.disk, default=self.log.first - 1) + 1 or e.index - 1 in self.disk
            self.disk[e.index] = e
        self.log.acknowledge(whole.ticket)

    @precondition(lambda self: self.log.durable >= self.log.first)
    @rule(data=st.data())
    def purge(self, data: st.DataObject) -> None:
        index = data.draw(st.integers(self.log.first, self.log.durable))
        self.log.purge(index)
        self.entries = {i: e for i, e in self.entries.items() if i > index}
        self.disk = {i: e for i, e in self.disk.items() if i > index}

    @rule()
    def trim(self) -> None:
        self.log.trim()

    @invariant()
    def what_is_durable_is_on_the_disk_as_it_stands_here(self) -> None:
        """Check S11, on which acknowledgements depend."""
        for index in range(self.log.first, self.log.durable + 1):
            assert self.disk[index] == self.entries[index]
        if not self.writes:
            assert self.log.durable == self.log.last or not self.entries

    @invariant()
    def terms_and_window_agree_with_the_model(self) -> None:
        log = self.log
        assert sorted(self.entries) == list(range(log.first, log.last + 1))
        for index, e in self.entries.items():
            assert log.term_at(index) == e.term
            if index >= log.window_first:
                assert log.window[index - log.window_first] == e
            else:
                assert index <= log.durable
        assert log.window_bytes == sum(len(e.data) + 32 for e in log.window)

    @precondition(lambda self: self.entries)
    @rule(data=st.data())
    def slices(self, data: st.DataObject) -> None:
        log = self.log
        first = data.draw(st.integers(log.first, log.last))
        max_bytes = data.draw(st.integers(0, 300))
        max_entries = data.draw(st.integers(1, 5))
        got = log.slice(first, log.last, max_bytes, max_entries)
        if first < log.window_first:
            assert got is None
            return
        assert got
        assert [e.index for e in got] == list(range(first, first + len(got)))
        assert len(got) <= max_entries
        assert len(got) == 1 or sum(len(e.data) + 32 for e in got) <= max_bytes

    @rule(data=st.data())
    def hints(self, data: st.DataObject) -> None:
        """Compare `find_conflict_hint` with a linear scan."""
        log = self.log
        index = data.draw(st.integers(log.first - 1, log.last + 3))
        term = data.draw(st.integers(0, self.term))
        walk = min(index, log.last)
        while walk > log.first - 1 and log.term_at(walk) > term:
            walk -= 1
        assert log.find_conflict_hint(index, term) == walk


TestLog = LogMachine.TestCase
TestLog.settings = settings(max_examples=60, stateful_step_count=30)


@st.composite
def histories(draw: st.DrawFn) -> list[Persist]:
    """Draw a sequence of writes, each with an optional truncation and a contiguous append."""
    last, writes = 0, []
    for ticket in range(1, draw(st.integers(1, 6)) + 1):
        cut = draw(st.none() | st.integers(1, last)) if last else None
        start = last if cut is None else cut - 1
        count = draw(st.integers(0, 3))
        writes.append(Persist(ticket, tuple(entry(start + i, ticket) for i in range(1, count + 1)), cut))
        last = start + count
    return writes


def written(disk: dict[int, Entry], write: Persist) -> dict[int, Entry]:
    """Like a store, require that truncated entries exist and appends leave no gap."""
    assert write.truncate_from is None or write.truncate_from <= len(disk) + 1
    retained = {i: e for i, e in disk.items() if write.truncate_from is None or i < write.truncate_from}
    assert [e.index for e in write.entries] == list(range(len(retained) + 1, len(retained) + 1 + len(write.entries)))
    return retained | {e.index: e for e in write.entries}


@given(histories(), st.data())
def test_merged_write_equals_sequential_writes(writes: list[Persist], data: st.DataObject) -> None:
    split = data.draw(st.integers(0, len(writes) - 1))
    disk: dict[int, Entry] = {}
    for write in writes[:split]:
        disk = written(disk, write)
    whole = merge(writes[split:])
    one_by_one = disk
    for write in writes[split:]:
        one_by_one = written(one_by_one, write)
    assert written(disk, whole) == one_by_one
    assert whole.ticket == writes[-1].ticket
    assert [e.index for e in whole.entries] == sorted({e.index for e in whole.entries})
