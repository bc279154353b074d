"""The store contract, run against every store in `conftest.STANDS`."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import pytest

from graft.errors import StorageError, StoreFull
from graft.interfaces import TABLES, LogBounds, LogEntry, Store, WriteBatch
from graft.storage.batches import PURGE_STEP
from tests.support.waiting import until_sync


def some_entries(first: int, last: int, term: int = 1, data: bytes = b"data") -> list[LogEntry]:
    return [LogEntry(index, term, data) for index in range(first, last + 1)]


def key(number: int) -> bytes:
    return number.to_bytes(8, "big")


# The log


def test_a_new_store_is_empty(store: Store) -> None:
    assert store.bounds() == LogBounds(first=1, last=0, applied=0, purged_term=0)
    assert store.hard_state() is None
    assert store.entries(1, 100) == []
    assert all(store.scan(table) == [] for table in TABLES)
    assert store.get("runs", b"k") is None


def test_entries_round_trip(stand: Any) -> None:
    entries = [LogEntry(1, 1, b""), LogEntry(2, 1, b"x" * 100_000), LogEntry(3, 7, bytes(range(256)))]
    stand.store.commit(WriteBatch(entries=entries))
    for store in stand.before_and_after_a_restart():
        assert store.entries(1, 3) == entries
        assert store.entries(2, 2) == entries[1:2]
        assert store.bounds() == LogBounds(first=1, last=3, applied=0)


def test_max_bytes_still_returns_at_least_one_entry(store: Store) -> None:
    store.commit(WriteBatch(entries=some_entries(1, 10, data=b"x" * 100)))
    assert len(store.entries(1, 10, max_bytes=350)) == 3
    assert len(store.entries(1, 10, max_bytes=300)) == 3
    assert len(store.entries(1, 10, max_bytes=1)) == 1


def test_entry_range_is_clamped_to_the_bounds(store: Store) -> None:
    store.commit(WriteBatch(entries=some_entries(1, 10), applied=10))
    store.commit(WriteBatch(purge_to=4))
    assert [entry.index for entry in store.entries(0, 99)] == [5, 6, 7, 8, 9, 10]
    assert store.entries(11, 99) == []
    assert store.entries(1, 4) == []


def test_truncation_and_append_in_one_batch(stand: Any) -> None:
    stand.store.commit(WriteBatch(entries=some_entries(1, 5)))
    stand.store.commit(WriteBatch(truncate_from=3, entries=some_entries(3, 4, term=2, data=b"new")))
    for store in stand.before_and_after_a_restart():
        assert [(e.index, e.term) for e in store.entries(1, 9)] == [(1, 1), (2, 1), (3, 2), (4, 2)]
        assert store.bounds().last == 4


def test_the_whole_unapplied_log_can_be_truncated(store: Store) -> None:
    store.commit(WriteBatch(entries=some_entries(1, 5)))
    store.commit(WriteBatch(truncate_from=1))
    assert store.bounds() == LogBounds(first=1, last=0, applied=0)
    store.commit(WriteBatch(entries=some_entries(1, 1, term=9)))
    assert store.entries(1, 9) == some_entries(1, 1, term=9)


def test_incremental_purge_keeps_the_last_term(stand: Any) -> None:
    count = 2 * PURGE_STEP + 10
    stand.store.commit(WriteBatch(entries=some_entries(1, count, term=3, data=b""), applied=count))
    while (before := stand.store.bounds().first) <= count:
        stand.store.commit(WriteBatch(purge_to=count))
        assert stand.store.bounds().first > before
    for store in stand.before_and_after_a_restart():
        assert store.bounds() == LogBounds(first=count + 1, last=count, applied=count, purged_term=3)
    stand.store.commit(WriteBatch(entries=some_entries(count + 1, count + 1, term=4)))
    assert stand.store.entries(0, 1 << 40) == some_entries(count + 1, count + 1, term=4)


def test_purge_stops_at_the_applied_index(store: Store) -> None:
    store.commit(WriteBatch(entries=some_entries(1, 10), applied=6))
    store.commit(WriteBatch(purge_to=10))
    assert store.bounds() == LogBounds(first=7, last=10, applied=6, purged_term=1)
    store.commit(WriteBatch(purge_to=10))
    assert store.bounds().first == 7


def test_batch_operations_apply_in_order(stand: Any) -> None:
    stand.store.commit(WriteBatch(entries=some_entries(1, 4), applied=3))
    stand.store.commit(
        WriteBatch(
            truncate_from=4,
            entries=some_entries(4, 6, term=2),
            hard_state=b"term 2",
            changes=[("runs", b"k", b"v")],
            applied=5,
            purge_to=4,
        )
    )
    for store in stand.before_and_after_a_restart():
        assert store.bounds() == LogBounds(first=4, last=6, applied=5, purged_term=1)
        assert store.entries(1, 9) == some_entries(4, 6, term=2)
        assert store.hard_state() == b"term 2"
        assert store.get("runs", b"k") == b"v"


@pytest.mark.parametrize(
    "batch",
    [
        WriteBatch(entries=[LogEntry(12, 1, b"")]),
        WriteBatch(entries=[LogEntry(10, 1, b"")]),
        WriteBatch(entries=[LogEntry(11, 1, b""), LogEntry(13, 1, b"")]),
        WriteBatch(truncate_from=5),
        WriteBatch(truncate_from=12),
        WriteBatch(truncate_from=8, entries=[LogEntry(11, 1, b"")]),
        WriteBatch(applied=11),
        WriteBatch(applied=4),
        WriteBatch(changes=[("runs", b"", b"v")], applied=7),
        WriteBatch(changes=[("runs", b"k" * 512, b"v")], applied=7),
        WriteBatch(changes=[("runs", b"k" * 512, None)], applied=7),
    ],
)
def test_batch_inconsistent_with_the_log_writes_nothing(store: Store, batch: WriteBatch) -> None:
    store.commit(WriteBatch(entries=some_entries(1, 10), applied=5))
    before = store.bounds()
    with pytest.raises(ValueError, match=r"."):
        store.commit(batch)
    assert store.bounds() == before
    assert store.entries(1, 99) == some_entries(1, 10)
    store.commit(WriteBatch(entries=some_entries(11, 11), applied=6))


def test_an_unknown_table_is_a_key_error_and_writes_nothing(store: Store) -> None:
    with pytest.raises(KeyError):
        store.commit(WriteBatch(entries=some_entries(1, 1), changes=[("runs", b"k", b"v"), ("log", b"k", b"v")]))
    with pytest.raises(KeyError):
        store.get("nonsense", b"k")
    assert store.get("runs", b"k") is None
    assert store.bounds().last == 0


# The state


def test_hard_state_is_replaced(stand: Any) -> None:
    stand.store.commit(WriteBatch(hard_state=b"one"))
    stand.store.commit(WriteBatch(hard_state=b""))
    assert stand.store.hard_state() == b""
    stand.store.commit(WriteBatch(hard_state=b"two", applied=0))
    assert stand.restart().hard_state() == b"two"


def test_the_last_change_of_a_key_wins(stand: Any) -> None:
    stand.store.commit(WriteBatch(changes=[("runs", b"gone", b"1"), ("runs", b"back", b"1")]))
    stand.store.commit(
        WriteBatch(
            changes=[
                ("runs", b"k", b"1"),
                ("runs", b"k", b"2"),
                ("runs", b"gone", b"2"),
                ("runs", b"gone", None),
                ("runs", b"back", None),
                ("runs", b"back", b"3"),
                ("runs", b"never", None),
                ("steps", b"k", b"of another table"),
            ]
        )
    )
    for store in stand.before_and_after_a_restart():
        assert store.scan("runs") == [(b"back", b"3"), (b"k", b"2")]
        assert store.get("steps", b"k") == b"of another table"


@pytest.mark.parametrize("size", [0, 1, 100, 2000, 2100, 4076, 4077, 5000, 1_000_000])
def test_values_of_every_size(stand: Any, size: int) -> None:
    value = (bytes(range(256)) * (size // 256 + 1))[:size]
    stand.store.commit(WriteBatch(changes=[("values", b"k", value)]))
    assert stand.restart().get("values", b"k") == value


def test_keys_of_every_size_and_byte(store: Store) -> None:
    keys = [b"\0", b"\0\0", b"\xff", b"\xff" * 511, bytes(range(256))]
    store.commit(WriteBatch(changes=[("members", k, k) for k in keys]))
    assert store.scan("members") == [(k, k) for k in sorted(keys)]
    assert [store.get("members", k) for k in keys] == keys


def test_scan_in_both_directions_with_bounds_and_limit(store: Store) -> None:
    rows = [(key(n), b"%d" % n) for n in range(0, 100, 10)]
    store.commit(WriteBatch(changes=[("events", k, v) for k, v in reversed(rows)] + [("steps", key(5), b"other")]))
    for start in (b"", key(0), key(1), key(30), key(90), key(91), b"\xff" * 9):
        for stop in (None, b"", key(0), key(30), key(31), key(90), key(95), b"\xff" * 9):
            expected = [(k, v) for k, v in rows if start <= k and (stop is None or k < stop)]
            assert store.scan("events", start, stop) == expected
            assert store.scan("events", start, stop, reverse=True) == expected[::-1]
            for limit in (0, 1, 3, 100):
                assert store.scan("events", start, stop, limit=limit) == expected[:limit]
                assert store.scan("events", start, stop, reverse=True, limit=limit) == expected[::-1][:limit]


def test_empty_batch_writes_nothing(store: Store) -> None:
    store.commit(WriteBatch(entries=some_entries(1, 3), applied=1))
    before = store.bounds()
    calls: list[int] = []
    store.commit(WriteBatch(purge_to=0, applied=1, truncate_from=4), lambda: calls.append(1))
    assert store.bounds() == before


def test_staged_is_called_once_before_the_batch_is_visible(store: Store) -> None:
    seen: list[int] = []
    rows: list[object] = []

    def staged() -> None:
        seen.append(store.bounds().last)
        rows.extend(store.scan("runs"))

    store.commit(WriteBatch(entries=some_entries(1, 3), changes=[("runs", b"k", b"v")]), staged)
    assert seen == [0]
    assert rows == []
    with pytest.raises(ValueError, match="expected entry 4, got 1"):
        store.commit(WriteBatch(entries=some_entries(1, 3)), lambda: seen.append(-1))
    assert seen == [0]


def test_reads_from_other_threads_see_the_last_commit(store: Store) -> None:
    """Each batch writes one value to both keys, so a mismatch reveals a partial batch."""
    stop = threading.Event()
    problems: list[object] = []
    reads = 0

    def read() -> None:
        nonlocal reads
        while not stop.is_set():
            rows = store.scan("runs")
            reads += 1
            if len({value for _key, value in rows}) > 1:
                problems.append(rows)
            last = store.bounds().last
            if [entry.index for entry in store.entries(1, last)] != list(range(1, last + 1)):
                problems.append(last)

    threads = [threading.Thread(target=read) for _ in range(2)]
    for thread in threads:
        thread.start()
    until_sync(lambda: reads)
    for n in range(1, 101):
        value = b"%d" % n
        store.commit(WriteBatch(entries=some_entries(n, n), changes=[("runs", b"a", value), ("runs", b"z", value)]))
    stop.set()
    for thread in threads:
        thread.join()
    assert problems == []
    assert reads > 0


# Limits


def test_full_store_rejects_entries_then_changes_but_can_shrink(
    stand_with_quota: Callable[[int], Any],
) -> None:
    stand = stand_with_quota(1 << 20)
    store = stand.store
    index = 0

    def fill() -> None:
        """Write one entry and one large value per batch until the store is full."""
        nonlocal index
        while True:
            store.commit(
                WriteBatch(
                    entries=some_entries(index + 1, index + 1, data=b"e" * 1000),
                    changes=[("values", key(index + 1), b"v" * 3000)],
                    applied=index + 1,
                )
            )
            index += 1

    def use_the_reserve() -> None:
        for n in range(1000):
            store.commit(WriteBatch(changes=[("steps", key(n), b"s" * 3000)]))

    with pytest.raises(StoreFull, match="full"):
        fill()
    assert index > 50
    # The rejected batch left no trace, and earlier ones are intact.
    assert store.bounds().last == store.bounds().applied == index
    assert store.get("values", key(index + 1)) is None
    # Applying entries that are already logged may use the reserve.
    store.commit(WriteBatch(changes=[("steps", key(1), b"s" * 3000)]))
    # Voting and freeing space always succeed.
    with pytest.raises(StoreFull):
        use_the_reserve()
    store.commit(WriteBatch(hard_state=b"a vote"))
    store.commit(WriteBatch(purge_to=index))
    store.commit(WriteBatch(changes=[("values", key(n), None) for n in range(1, index + 1)]))
    assert store.usage().used_bytes < store.usage().quota_bytes
    store = stand.restart()
    first = index
    with pytest.raises(StoreFull):
        fill()
    assert index > first + 30


def test_usage_tells_the_log_from_the_state(store: Store) -> None:
    store.commit(WriteBatch(changes=[("values", key(n), b"v" * 1000) for n in range(1000)]))
    store.commit(WriteBatch(entries=[LogEntry(1, 1, b"e" * 300_000)], applied=1))
    assert 300_000 <= store.usage().log_bytes < 310_000
    store.commit(WriteBatch(purge_to=1))
    assert store.usage().log_bytes < 10_000


def test_usage_grows_and_shrinks(store: Store) -> None:
    empty = store.usage()
    store.commit(WriteBatch(changes=[("values", key(n), b"v" * 1000) for n in range(1000)]))
    full = store.usage()
    assert full.used_bytes > empty.used_bytes + 900_000
    assert full.quota_bytes == empty.quota_bytes == 1 << 28
    store.commit(WriteBatch(changes=[("values", key(n), None) for n in range(1000)]))
    assert store.usage().used_bytes < 100_000


def test_closed_store_raises(store: Store) -> None:
    store.commit(WriteBatch(hard_state=b"x"))
    store.close()
    store.close()
    with pytest.raises(StorageError, match="closed"):
        store.commit(WriteBatch(hard_state=b"y"))
    with pytest.raises(StorageError, match="closed"):
        store.get("runs", b"k")
    with pytest.raises(StorageError, match="closed"):
        store.scan("runs")
    with pytest.raises(StorageError, match="closed"):
        store.entries(1, 1)
    with pytest.raises(StorageError, match="closed"):
        store.hard_state()
