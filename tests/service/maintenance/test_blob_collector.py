"""Garbage collection of stored files that no run references."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from graft.engine.driver.host import Host
from graft.errors import StorageError
from graft.member.embedded.engine import open_embedded
from graft.platform.system import SystemClock
from graft.service.maintenance.blob_collector import MTIME_LAG_SECONDS, FileCollector
from graft.storage.blobs import BlobDirectory
from tests.engine.driver.keeping import finish, start
from tests.support.waiting import pause, until

DAY_MS = 86_400_000


@pytest.fixture
def files(tmp_path: Path) -> BlobDirectory:
    return BlobDirectory(tmp_path / ".graft" / "files")


async def test_file_is_deleted_with_its_last_referencing_run(tmp_path: Path, files: BlobDirectory) -> None:
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            one, two = await finish(graft, tmp_path, text="same"), await finish(graft, tmp_path, text="same")
            other = await finish(graft, tmp_path, text="other")
            files.put([b"nobody has ever named this"])
            assert len(files.hashes()) == 3
            await pause(2 * MTIME_LAG_SECONDS)
            await graft.remove([one])
            assert len(files.hashes()) == 2
            assert [(artifact.path, artifact.name, artifact.size) for artifact in graft.artifacts(two)] == [
                ("make", "out", 4)
            ]
            await graft.remove([two, other])
            assert files.hashes() == []


@pytest.mark.parametrize(("before_ms", "after_ms"), [(0, 0), (DAY_MS, 0), (DAY_MS, DAY_MS)])
async def test_file_of_a_running_attempt_is_not_collected(
    tmp_path: Path, files: BlobDirectory, monkeypatch: pytest.MonkeyPatch, before_ms: int, after_ms: int
) -> None:
    """The state does not reference the file yet when removing another run triggers collection.

    This must also hold if the system clock is behind the engine's time, or was when the file was stored.
    """
    real, ahead = SystemClock.wall, [before_ms]
    monkeypatch.setattr(SystemClock, "wall", lambda clock: real(clock) + ahead[0])
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            gone = await finish(graft, tmp_path, text="gone")
            held = await start(
                graft, tmp_path, text="mine", wait="touch began; while ! test -e go; do sleep 0.05; done"
            )
            await until((tmp_path / "began").exists)
            ahead[0] = 0
            early = files.put([b"mine"]).sha256  # as if stored by the attempt
            (elsewhere := tmp_path / "elsewhere").mkdir()
            await finish(graft, elsewhere, text="meanwhile")
            ahead[0] = after_ms
            await pause(2 * MTIME_LAG_SECONDS)
            await graft.remove([gone])
            assert early in files.hashes()
            (tmp_path / "go").touch()
            await graft.wait_end(held)
            assert graft.run_view(held).outputs == {"text": "mine"}


async def test_crash_between_storing_and_recording_a_file(
    tmp_path: Path, files: BlobDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            with monkeypatch.context() as patch:
                patch.setattr(Host, "_settled", lambda *_: None)  # the outcome never reaches the log
                run_id = await start(graft, tmp_path, text="mine")
                await until(files.hashes)
        (files.directory / ".new-half").write_bytes(b"and another one was being written")
        (tmp_path / "out").unlink()
        async with open_embedded(tmp_path / ".graft") as graft:
            assert not (files.directory / ".new-half").exists()
            assert graft.artifacts(run_id) == []
            await graft.resume(run_id)
            await graft.wait_end(run_id)
            assert graft.run_view(run_id).outputs == {"text": "mine"}
            assert len(files.hashes()) == 1
        async with open_embedded(tmp_path / ".graft") as graft:  # restart after it is recorded
            assert len(graft.artifacts(run_id)) == 1


async def test_disk_error_does_not_crash_the_member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    requests: list[Any] = []

    def fail(*_: Any) -> Any:
        requests.append(_)
        raise StorageError("the disk is gone")

    monkeypatch.setattr(BlobDirectory, "untouched", fail)
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            run_id = await finish(graft, tmp_path, text="x")
            with pytest.raises(StorageError, match="the disk is gone"):
                await graft.remove([run_id])
            await until(lambda: len(requests) >= 2)  # the background collection failed too
            await finish(graft, tmp_path, text="y")


async def test_collection_is_throttled(autojump_clock: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs may be removed continuously, and each collection scans the whole store."""
    state = SimpleNamespace(meta=SimpleNamespace(file_releases=0))
    host: Any = SimpleNamespace(observers=[], engine=SimpleNamespace(state=state))
    collector, polls = FileCollector(host), list[float]()

    async def collect() -> int:
        polls.append(trio.current_time())
        await trio.sleep(10)
        collector.run_removed("another")
        return 0

    monkeypatch.setattr(collector, "collect", collect)
    collector.run_removed("one")
    with trio.move_on_after(1000):
        await collector.run()
    assert len(polls) == 2


async def test_passes_do_not_overlap(tmp_path, monkeypatch):
    events = []

    async def collect_from(blobs):
        events.append("start")
        for _ in range(3):
            await trio.lowlevel.checkpoint()
        events.append("end")
        return 0

    async with open_embedded(tmp_path / "data") as engine:
        monkeypatch.setattr(engine.collector, "collect_from", collect_from)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(engine.collector.collect)
            nursery.start_soon(engine.collector.collect)
    assert events[:4] == ["start", "end"] * 2
