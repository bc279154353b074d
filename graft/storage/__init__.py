"""The on-disk store (a segmented log and LMDB state), its data directory, and in-memory fakes.

Exports are lazy, so that readers do not import the write path.
"""

from typing import TYPE_CHECKING

from graft.utilities.lazy_imports import lazy_exports

if TYPE_CHECKING:
    from graft.storage.check import WalkReport, verify
    from graft.storage.compaction import Compacted, compact
    from graft.storage.lock import LOCK, held_by, keep_alive, last_alive, read_lock_owner
    from graft.storage.memory import MemoryStore
    from graft.storage.memory_snapshots import MemorySnapshots
    from graft.storage.reader import DiskReader, open_reader
    from graft.storage.snapshots import SnapshotDirectory
    from graft.storage.store import DiskStore, open_store

__all__ = [
    "LOCK",
    "Compacted",
    "DiskReader",
    "DiskStore",
    "MemorySnapshots",
    "MemoryStore",
    "SnapshotDirectory",
    "WalkReport",
    "compact",
    "held_by",
    "keep_alive",
    "last_alive",
    "open_reader",
    "open_store",
    "read_lock_owner",
    "verify",
]
__getattr__ = lazy_exports(
    __name__,
    {
        "lock": ["LOCK", "held_by", "keep_alive", "last_alive", "read_lock_owner"],
        "compaction": ["Compacted", "compact"],
        "reader": ["DiskReader", "open_reader"],
        "store": ["DiskStore", "open_store"],
        "memory_snapshots": ["MemorySnapshots"],
        "memory": ["MemoryStore"],
        "snapshots": ["SnapshotDirectory"],
        "check": ["WalkReport", "verify"],
    },
)
