"""Creation and opening of the LMDB environment, with a memory map that fits the address space limit.

Every open runs a cheap consistency check of the raw meta pages, the tables and the head record, which must name the
same transaction as the meta page. `check.py` has the full check.
"""

from __future__ import annotations

import logging
import os
import resource
import shutil
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import lmdb

from graft.errors import StorageError
from graft.platform import LINUX
from graft.platform.disks import preallocate
from graft.platform.files import sync_directory
from graft.platform.mounts import network_storage_warning
from graft.storage.batches import Quota
from graft.storage.directory import FORMAT, Layout, write_format
from graft.storage.failures import corruption_error, translate
from graft.storage.meta_pages import InvalidMeta, MetaPage, Read, read_newest
from graft.storage.reads import TableReader
from graft.storage.records import ALL_TABLES, HEAD, HEAD_KEY, ODD_TABLES, Head, add_checksum
from graft.storage.walk import Walk

HEADROOM_BYTES: Final = 1 << 30  # for the rest of the process
MAX_READER_BYTES: Final = 1 << 40

MAX_READERS = 254
LOCK_FILE = "lock.mdb"
LOCK_BYTES = 20 * 1024  # a header plus one cache line per reader; LMDB adopts the file's size
META_READ_ATTEMPTS = 3
SPARE_READS = 1  # py-lmdb keeps at most one finished read transaction to reuse
PROBE_SECONDS = (1.0, 2.0, 4.0, 8.0)  # for each attempt to take the write lock after a crash
_PROBE = "import lmdb, sys; lmdb.open(sys.argv[1], create=False, lib_version=0).begin(write=True).abort()"


def fit_to_limit(quota: Quota, map_bytes: int) -> tuple[Quota, int]:
    """Return a writer's quota and map size. If the map does not fit, both shrink so that it takes half the limit."""
    map_bytes, limit = max(map_bytes, quota.map_bytes), _limit()
    if limit is None or map_bytes <= max(limit - HEADROOM_BYTES, limit // 2):
        return quota, map_bytes
    fitted = Quota(min(quota.quota_bytes, limit // 8), quota.initial_bytes)
    return fitted, max(limit // 2, fitted.map_bytes)


def reader_map_bytes() -> int:
    """Return a reader's map size; 0 means the writer's. LMDB raises a size that is smaller than the data."""
    limit = _limit()
    return 0 if limit is None else min(limit // 2, MAX_READER_BYTES)


def _limit() -> int | None:
    """Return the soft limit in bytes, rounded down so that its half is a multiple of any page size."""
    soft, _ = resource.getrlimit(resource.RLIMIT_AS)
    return None if soft == resource.RLIM_INFINITY else soft >> 20 << 20


def create_store(layout: Layout, map_bytes: int, version: int = FORMAT) -> bool:
    """Create the format file and environment in a locked directory. Return False if they already exist.

    The environment is renamed into place last, so the next start can finish an interrupted creation.
    """
    has_format, unfinished = layout.format.exists(), layout.new_store
    if layout.store.exists():
        if not has_format:
            raise corruption_error(layout.root, f"{layout.format} is missing")
        return False
    if has_format and not unfinished.exists():
        raise corruption_error(layout.root, f"{layout.store} is missing")
    shutil.rmtree(unfinished, ignore_errors=True)
    _create(unfinished, map_bytes)
    sync_directory(unfinished)
    if not has_format:
        write_format(layout, version)
    os.rename(unfinished, layout.store)
    sync_directory(layout.root)
    return True


def _create(directory: Path, map_bytes: int) -> None:
    """Create an environment with all tables and the head record in one transaction."""
    directory.mkdir(mode=0o700)
    environment = _open(directory, map_bytes)
    try:
        with environment.begin(write=True) as transaction:
            tables = {table: environment.open_db(table.encode(), txn=transaction) for table in ALL_TABLES}
            head = Head(0, transaction.id()).pack()
            transaction.put(HEAD_KEY, add_checksum(HEAD, HEAD_KEY, head), db=tables[HEAD])
    finally:
        environment.close()


def wait_for_write_lock(layout: Layout) -> None:
    """Wait until a killed owner's write lock is gone. Raises StorageError if it stays.

    On Linux the kernel releases it. Elsewhere it is a semaphore, which LMDB resets only when a process opens a store
    that no other has open. Waiting for it cannot be interrupted and would keep the store open, so a child tries it.
    """
    if LINUX:
        return
    import subprocess

    for seconds in PROBE_SECONDS:
        with suppress(subprocess.TimeoutExpired):  # any other failure recurs when the store is opened
            command = [sys.executable, "-P", "-c", _PROBE, os.fspath(layout.store)]
            subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=seconds, check=False)
            return
    raise StorageError(
        f"{layout.root} cannot be written: its previous owner was killed, and another process still has it open",
        hint="close the commands that read it, such as `graft ui` or a pager on `graft logs`, and try again",
    )


def open_environment(layout: Layout, map_bytes: int | None = None) -> tuple[lmdb.Environment, TableReader, Head]:
    """Open and validate the environment. Raises StoreCorrupt if it is inconsistent.

    The writer passes `map_bytes`. Readers omit it and map as much as the writer, since the file may grow.
    """
    if map_bytes is not None and (warning := network_storage_warning(layout.root)):
        logging.getLogger("graft.storage").warning(warning)
    read_meta(layout.data)
    environment = _open(layout.store, map_bytes)
    try:
        reads, head = _open_tables(environment, layout.root)
    except lmdb.Error as error:
        environment.close()
        raise translate(error, layout.root) from error
    except BaseException:
        environment.close()
        raise
    return environment, reads, head


def _open(directory: Path, map_bytes: int | None) -> lmdb.Environment:
    readonly = map_bytes is None
    try:
        if not readonly:
            _reserve_lock(directory / LOCK_FILE)
        return lmdb.Environment(
            os.fsencode(directory),  # py-lmdb accepts only UTF-8 in a str path
            map_size=map_bytes or reader_map_bytes(),
            max_dbs=len(ALL_TABLES) + len(ODD_TABLES),
            max_readers=MAX_READERS,
            max_spare_txns=SPARE_READS,
            readonly=readonly,
            create=False,
            mode=0o600,
            metasync=True,
            sync=True,
            lib_version=0,  # the LMDB 0.9 file format, whatever LMDB_DEFAULT_LIB_VERSION says
        )
    except (lmdb.Error, OSError) as error:
        raise translate(error, directory.parent) from error


def _reserve_lock(file: Path) -> None:
    """Preallocate LMDB's reader table, because touching a sparse mapping on a full disk raises SIGBUS."""
    descriptor = os.open(file, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        preallocate(descriptor, os.fstat(descriptor).st_size or LOCK_BYTES)
    finally:
        os.close(descriptor)


def _open_tables(environment: lmdb.Environment, root: Path) -> tuple[TableReader, Head]:
    tables = {}
    for table in ALL_TABLES:
        try:
            tables[table] = environment.open_db(table.encode(), create=False)
        except (lmdb.NotFoundError, lmdb.IncompatibleError, lmdb.ReadonlyError) as error:
            raise corruption_error(root, f"table {table} is missing") from error
    reads = TableReader(environment, tables, root)
    reads.add(open_odd_tables(environment))
    with environment.begin() as transaction:
        head = reads.head(transaction)
        if head.transaction != transaction.id():
            raise corruption_error(
                root, f"the root is from transaction {transaction.id()}, but the head is from {head.transaction}"
            )
    if head.generation & 1 and not reads.has(ODD_TABLES[0]):
        raise corruption_error(root, f"the tables of generation {head.generation} are missing")
    reads.set_generation(head.generation)
    return reads, head


def open_odd_tables(environment: lmdb.Environment) -> dict[str, lmdb._Database]:
    """Open the odd-generation tables, which are created together when the first snapshot arrives."""
    try:
        return {name: environment.open_db(name.encode(), create=False) for name in ODD_TABLES}
    except lmdb.NotFoundError, lmdb.ReadonlyError:
        return {}


def read_meta(data: Path) -> MetaPage:
    """Validate and return the newest meta page without mapping the file. Raises StorageError."""
    root = data.parent.parent
    try:
        descriptor = os.open(data, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError as error:
        raise corruption_error(root, f"{data} is missing") from error
    except OSError as error:
        raise translate(error, root) from error
    try:
        return _read_meta_with_retries(lambda offset, size: os.pread(descriptor, size, offset), root)
    finally:
        os.close(descriptor)


def _read_meta_with_retries(read: Read, root: Path) -> MetaPage:
    """Read the newest meta page, retrying in case a concurrent writer made the pages look inconsistent."""
    for attempt in range(META_READ_ATTEMPTS):
        damages = Walk(read).run_top()
        with suppress(InvalidMeta):
            meta = read_newest(read)
            if not damages:
                return meta
        if attempt < META_READ_ATTEMPTS - 1:
            time.sleep(0.001)
    raise corruption_error(root, str(damages[0]))
