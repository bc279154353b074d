"""Step logs outlive the member that wrote them."""

import shutil

import pytest
import trio

from graft.engine.commands import AddLogChunks
from graft.member.server.restore import restore
from graft.service.maintenance.blob_collector import filter_referenced
from graft.worker.logs.archive import blob_hashes, decode_chunks
from tests.member.server.harness import Field
from tests.support.servers import plan_of
from tests.support.terminals import graft_process
from tests.support.waiting import until

pytestmark = pytest.mark.slow

FLOW = """
[nodes]
large = { run = "seq 1000 >&2" }
small = { for_each = "${ range(6) }", run = "echo item >&2" }
"""


async def read(client, path=None, **options):
    return sorted([(line.path, line.member, line.text) async for line in client.logs("r", path, **options)])


def chunks_of(process):
    return decode_chunks(process.member.runs.log_chunks("r"))


async def wait_archived(process, directory):
    size = sum(file.stat().st_size for file in directory.glob("*/logs/r/*.log"))
    await until(lambda: sum({chunk.origin: chunk.total_bytes for chunk in chunks_of(process)}.values()) == size)


@pytest.mark.parametrize("is_shared", [False, pytest.param(True, marks=pytest.mark.release)])
@pytest.mark.release
async def test_logs_survive_their_member_and_a_restore_but_not_their_run(tmp_path, is_shared):
    field, settings = Field(tmp_path, "abc"), {"storage.files": str(tmp_path / "shared")} if is_shared else {}
    async with field.together("abc", **settings) as members, field.client() as client:
        view = await client.wait(await client.start(plan_of(FLOW), base=tmp_path, run_id="r"))
        lost = next(step.member for step in view.steps if step.path == "large")
        survivor = members[min(set("abc") - {lost})]
        expected = await read(client)
        assert len(expected) == 1006
        await wait_archived(survivor, tmp_path)
        assert await read(client) == await read(client, follow=True) == expected

        field.scopes[lost].cancel()
        assert await read(client) == await read(client, follow=True) == expected
        await client.remove_member(lost)
        assert await read(client) == await read(client, follow=True) == expected
        assert await read(client, "large") == expected[:1000]
        with open(tmp_path / "backup", "wb") as file:  # noqa: ASYNC230 - a test
            await client.backup(file)

        host, hashes = survivor.member.host, frozenset(blob_hashes(chunks_of(survivor)))
        number = host.view.run_no("r")
        assert await filter_referenced(host, hashes) == hashes != frozenset()
        await client.remove(["r"])
        await until(lambda: not host.view.log_chunks(number))
        await client.wait(await client.start(plan_of('nodes.a.run = "true"'), base=tmp_path, run_id="r"))
        await host.submitter.request(AddLogChunks((("r", number, b"{}"),)))  # from a member that lags behind
        assert host.view.log_chunks(number) == await read(client) == []
        assert not await filter_referenced(host, hashes)
    assert restore(tmp_path / "backup", tmp_path / ".graft").missing == 0
    _, out, err = await trio.to_thread.run_sync(lambda: graft_process("logs", "r", "large", cwd=tmp_path))
    assert out.split() == [str(number) for number in range(1, 1001)], err


@pytest.mark.release
async def test_a_restarted_member_archives_only_what_is_new(tmp_path, monkeypatch):
    monkeypatch.setattr("graft.worker.logs.archive.SEGMENT_BYTES", 10_000)
    monkeypatch.setattr("graft.worker.logs.archive.CHUNK_BYTES", 15_000)
    field = Field(tmp_path, "a")
    async with field.open("a", "a") as process, field.client() as client:
        await client.wait(await client.start(plan_of(FLOW), base=tmp_path, run_id="r"))
        await process.stop()
        count = len(chunks_of(process))
    with (tmp_path / "a/logs/r/large.log").open("a") as file:
        file.write("2001-01-01T00:00:00.000Z 1 err written just before a crash\n")
    async with field.open("a", "a") as process, field.client() as client:
        await wait_archived(process, tmp_path)
        (chunk,) = chunks_of(process)[count:]
        assert 0 < len(chunk.inline) < 100
        expected = await read(client)
        assert len(expected) == 1007
        shutil.rmtree(tmp_path / "a/logs")
        assert await read(client) == expected
        await client.retry("r", "large")
        assert len(await read(client, follow=True)) == 2007
