"""A file is read once for its digest, and again only if it may have changed."""

import mmap
import os
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from hashlib import sha256
from pathlib import Path

import pytest
import trio

from graft.platform.mounts import tracks_mapped_writes
from graft.worker.cache import digests, saved_digests
from graft.worker.cache.digests import FileDigests, trust_digests_of
from graft.worker.files.access import AbandonFlag
from graft.worker.files.batches import in_batch

CONTENT = bytes(2 << 20)
DIGEST = sha256(CONTENT).hexdigest()


@pytest.fixture
def file(tmp_path, monkeypatch):
    if not tracks_mapped_writes(tmp_path):
        pytest.skip("the temporary directory is not on a disk whose digests last")
    monkeypatch.setattr("graft.worker.files.output_locks.MACHINE_DIRECTORY", str(tmp_path))
    (tmp_path / "file").write_bytes(CONTENT)
    return tmp_path / "file"


@pytest.fixture
def reads(monkeypatch):
    files = []
    read_chunks = digests.read_chunks
    monkeypatch.setattr(digests, "read_chunks", lambda file, flag: files.append(file) or read_chunks(file, flag))
    return files


def digest_in_new_run(file, cache=None, *, accepts_lasting=True, on_progress=print):
    def run():
        trust_digests_of(object(), on_progress, accepts_lasting=accepts_lasting)
        return (cache or FileDigests()).digest(file, AbandonFlag())

    return Context().run(run)


def test_another_process_does_not_read_an_unchanged_file(file, reads):
    assert [digest_in_new_run(file), digest_in_new_run(file), len(reads)] == [DIGEST, DIGEST, 1]
    status = file.stat()
    file.write_bytes(b"x" * len(CONTENT))
    os.utime(file, ns=(status.st_atime_ns, status.st_mtime_ns))
    assert digest_in_new_run(file) == sha256(file.read_bytes()).hexdigest()


def test_a_run_without_the_cache_reads_the_file(file, reads):
    cache = FileDigests()
    digest_in_new_run(file, cache)
    assert (digest_in_new_run(file, cache, accepts_lasting=False), len(reads)) == (DIGEST, 2)


@pytest.mark.parametrize("parent", [None, "/dev/shm"], ids=["disk", "tmpfs"])
def test_a_write_through_a_mapping_is_noticed(parent, monkeypatch):
    if parent and not os.path.isdir(parent):
        pytest.skip(f"needs {parent}")
    monkeypatch.setattr(digests, "SETTLED_NS", -(10**12))
    cache = FileDigests()
    with tempfile.NamedTemporaryFile(dir=parent, buffering=0) as file:
        file.write(CONTENT)
        with mmap.mmap(file.fileno(), 0) as array:
            for version in range(1, 4):
                array[0] = version
                assert digest_in_new_run(file.name, cache) == sha256(array).hexdigest()


def test_a_saved_digest_does_not_outlast_a_reboot(file, monkeypatch):
    identity = saved_digests.Identity(1, 2, 3, 4, 5)
    saved_digests.save(identity, DIGEST)
    assert saved_digests.find(identity) == DIGEST
    monkeypatch.setattr(saved_digests, "boot_id", lambda: "another")
    assert saved_digests.find(identity) == ""


def test_no_digest_is_trusted_if_the_boot_is_unknown(file, monkeypatch):
    monkeypatch.setattr(saved_digests, "boot_id", lambda: "")
    identity = saved_digests.Identity(1, 2, 3, 4, 5)
    saved_digests.save(identity, DIGEST)
    assert saved_digests.find(identity) == ""


def test_the_table_is_private_bounded_and_harmless_to_damage(file, monkeypatch):
    monkeypatch.setattr(saved_digests, "BUCKETS", 1)
    for inode in range(200):
        saved_digests.save(saved_digests.Identity(1, inode, 0, 0, 0), DIGEST)
    digest_in_new_run(file)
    (table,) = file.parent.glob("graft-*/digests")
    assert (table.stat().st_size, table.stat().st_mode & 0o777) == (saved_digests.BUCKET_BYTES, 0o600)
    table.write_bytes(table.read_bytes().replace(bytes.fromhex(DIGEST), bytes(32)))
    assert digest_in_new_run(file) == DIGEST


def test_cancelling_the_reader_leaves_the_file_to_one_of_the_others(file, reads, monkeypatch):
    cache = FileDigests()
    flag = AbandonFlag()
    is_reading, may_continue = threading.Event(), threading.Event()
    read_chunks = digests.read_chunks
    monkeypatch.setattr(
        digests, "read_chunks", lambda *args: (is_reading.set(), may_continue.wait(), read_chunks(*args))[2]
    )
    with ThreadPoolExecutor(9) as pool:
        cancelled = pool.submit(cache.digest, file, flag)
        is_reading.wait()
        others = [pool.submit(cache.digest, file, AbandonFlag()) for _ in range(8)]
        flag.is_set = True
        may_continue.set()
    assert isinstance(cancelled.exception(), OSError)
    assert ({other.result() for other in others}, len(reads)) == ({DIGEST}, 2)


def test_a_long_read_reports_its_progress(file, monkeypatch):
    monkeypatch.setattr(digests, "PROGRESS_SECONDS", 0)
    texts = []
    digest_in_new_run(file, on_progress=texts.append)
    assert texts == ["hashing file: 50%", "hashing file: 100%", "hashed file"]


async def test_a_hung_check_delays_neither_the_loop_nor_the_others_for_good():
    hang = threading.Event()
    flag = AbandonFlag()
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(in_batch, hang.wait, flag)
        await trio.lowlevel.checkpoint()
        assert await in_batch(Path.cwd, AbandonFlag()) == Path.cwd()
        with pytest.raises(ZeroDivisionError):
            await in_batch(lambda: 1 / 0, AbandonFlag())
        nursery.cancel_scope.cancel()
    assert flag.is_set
    hang.set()
