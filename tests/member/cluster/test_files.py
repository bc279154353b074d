"""Replication of stored files while members fail and recover."""

from __future__ import annotations

import threading
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest
import trio
import trio.testing
from attrs import evolve
from obstore.store import MemoryStore

from graft.dispatch.blobs import Replication
from graft.dispatch.stages import Pipeline
from graft.engine.commands import CLUSTER_VERSION
from graft.engine.driver.host import Host
from graft.errors import StoreCorrupt, StoreFull
from graft.interfaces import Blob
from graft.member.cluster.files import KIND, FileConnections, FileExchange
from graft.member.cluster.shared_files import SharedFiles
from graft.plan import Node as PlanNode
from graft.plan.actions import SleepAction
from graft.security.certs import generate_dev_certificates
from graft.security.tls import ClientSecurity, ServerSecurity
from graft.service.maintenance.blob_collector import FileCollector
from graft.storage.blobs import BlobDirectory, MemoryBlobs
from graft.storage.blobs.objects import ObjectBlobs
from graft.transport.proto import graft_pb2 as pb
from graft.transport.server import open_server
from graft.worker.assignment import Assignment, Outcome, Settle
from tests.member.cluster.members import Cluster, Node, open_cluster
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, never, pause, until

MAKE = """
[params.then]
type = "string"
[nodes.make]
runs_on = { on = "a" }
run = 'echo hello > made; eval "$THEN"'
env = { THEN = "${ params.then }" }
output = "file"
output_path = "made"
artifacts = ["made"]
"""
READ = """
[nodes.read]
runs_on = { on = "c" }
run = 'cat "$F"'
env = { F = "${ make.out }" }
[outputs]
text = "${ read.out }"
"""


@pytest.fixture
def base(tmp_path: Path) -> Path:
    return tmp_path


@asynccontextmanager
async def members(base: Path, shared: ObjectBlobs | None = None) -> AsyncIterator[Cluster]:
    async with open_cluster(base, "abc", start=False, files=base / "files", shared=shared) as cluster:
        for id, node in cluster.nodes.items():
            node.capacity = evolve(node.capacity, labels={"on": id})
            await node.start(cluster.founders)
        await until(lambda: all(peer.member.host.driver.version == CLUSTER_VERSION for peer in cluster.running))
        yield cluster


def kept(node: Node) -> list[str]:
    assert node.files is not None
    return BlobDirectory(node.files).hashes()


async def test_stopped_exchange_rejects_replication_requests(base: Path) -> None:
    """Messages can still arrive after its tasks have exited."""

    def copy(address: str, sha256: str) -> AbstractAsyncContextManager[Iterator[bytes]]:
        raise AssertionError("nothing is copied")

    async with members(base) as cluster:
        member = cluster["a"].member
        files = FileExchange(member.host, member.rpc, copy)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(files.run)
            await until(lambda: files._nursery is not None)
            nursery.cancel_scope.cancel()
        answer = await cluster["b"].member.rpc.call("a", KIND, msgspec.msgpack.encode([]), DEFAULT_TIMEOUT_SECONDS)
        assert answer.refused == "not_ready"


async def test_concurrent_fetches_do_not_deadlock(base: Path) -> None:
    """The sender needs a thread to read each file, and shares the receiver's thread pool in this test."""

    async def read() -> bytes:
        return await trio.to_thread.run_sync(bytes)

    @asynccontextmanager
    async def copy(address: str, sha256: str) -> AsyncIterator[Iterator[bytes]]:
        yield iter(partial(trio.from_thread.run, read), b"")

    async with members(base) as cluster:
        member = cluster["a"].member
        files = FileExchange(member.host, member.rpc, copy)

        async def fetch(number: int) -> None:
            with pytest.raises(StoreCorrupt):  # every transfer is empty
                await files.fetch(f"{number:064x}", seconds=0)

        with trio.fail_after(DEFAULT_TIMEOUT_SECONDS):
            async with trio.open_nursery() as nursery:
                for number in range(100):
                    nursery.start_soon(fetch, number)


async def test_file_is_fetched_from_another_member(base: Path) -> None:
    with trio.fail_after(DEFAULT_TIMEOUT_SECONDS):
        async with members(base) as cluster:
            run_id = await cluster.start(MAKE + READ, cluster["b"], then="true")
            assert (await cluster.end(cluster["b"], run_id)).outputs == {"text": "hello"}
            await until(lambda: all(len(kept(node)) == 1 for node in cluster.running))  # voters store every file
            run = cluster["b"].member.runs
            await run.remove([run_id])
            for node in cluster.running:
                collector = FileCollector(node.member.host, node.member.runs.fresh)
                await until(lambda host=node.member.host: not host.engine.state.removed)
                while kept(node):  # recent files are not collected
                    await collector.collect()
                    await trio.lowlevel.checkpoint()


async def test_a_file_outlives_the_member_that_made_it(base: Path) -> None:
    """The file is durable as soon as its step has succeeded."""
    with trio.fail_after(2 * DEFAULT_TIMEOUT_SECONDS):
        async with members(base) as cluster:
            wait = "[nodes.pause]\nneeds = ['make']\nwait = 'signal'\nsignal = 'go'\n"
            flow = MAKE + wait + READ.replace("[nodes.read]", "[nodes.read]\nneeds = ['pause']")
            run_id = await cluster.start(flow, cluster["b"], then="true")
            runs = cluster["b"].member.runs
            await until(lambda: runs.step_result(run_id, "make").status == "succeeded")
            assert sum(bool(kept(cluster[id])) for id in "abc") >= 2
            await cluster["a"].kill()
            await cluster.leader("bc")
            for id in "bc":  # leave one copy, away from the member that needs it
                if len(kept(cluster["b"])) and id == "c":
                    for name in kept(cluster["c"]):
                        (base / "files" / "c" / name).unlink()
            await until(lambda: cluster["b"].member.host.driver.leader in ("b", "c"))
            await runs.signal(run_id, "go")
            assert (await cluster.end(cluster["b"], run_id)).outputs == {"text": "hello"}


async def test_wiped_member_recovers_all_surviving_files(base: Path) -> None:
    """Regression test: one lost file stalled repair for an hour, leaving the others under-replicated."""
    flow = "[nodes.make]\nrun = 'for i in 1 2 3; do echo $i > made$i; done'\nartifacts = ['made*']\n"
    with trio.fail_after(2 * DEFAULT_TIMEOUT_SECONDS):
        async with members(base) as cluster:
            assert (await cluster.end(cluster["b"], await cluster.start(flow, cluster["b"]))).status == "succeeded"
            await until(lambda: all(len(kept(node)) == 3 for node in cluster.running))
            await cluster["c"].kill()
            await cluster.leader("ab")
            lost, *left = sorted(kept(cluster["a"]))
            for id, names in ("a", [lost]), ("b", [lost]), ("c", [lost, *left]):
                for name in names:
                    (base / "files" / id / name).unlink()
            await cluster["c"].restart()
            await until(lambda: sorted(kept(cluster["c"])) == left)
            await until(lambda: cluster["c"].exchange.missing == 1)


async def test_step_succeeds_only_after_its_file_is_replicated(base: Path) -> None:
    """Its member is partitioned while it runs, so no other member can receive the file."""
    with trio.fail_after(2 * DEFAULT_TIMEOUT_SECONDS):
        async with members(base) as cluster:
            then = "touch began; until test -e go; do sleep 0.05; done"
            run_id = await cluster.start(MAKE + READ, cluster["b"], then=then)
            runs = cluster["b"].member.runs
            await until((base / "began").exists)
            cluster.network.isolate("a")
            (base / "go").touch()
            await until(lambda: kept(cluster["a"]))
            await never(lambda: runs.step_result(run_id, "make").status == "succeeded", 0.2)
            assert not kept(cluster["b"])
            assert not kept(cluster["c"])
            cluster.network.heal()
            assert (await cluster.end(cluster["b"], run_id)).outputs == {"text": "hello"}


async def test_full_disk_on_one_member_blocks_no_step(base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    put = BlobDirectory.put

    def put_unless_full(blobs: BlobDirectory, chunks: Iterable[bytes], sha256: str = "") -> Blob:
        if blobs.directory.name == "b":
            raise StoreFull("no space left")
        return put(blobs, chunks, sha256)

    monkeypatch.setattr(BlobDirectory, "put", put_unless_full)
    with trio.fail_after(2 * DEFAULT_TIMEOUT_SECONDS):
        async with members(base) as cluster:
            run_id = await cluster.start(MAKE + READ, cluster["b"], then="true")
            assert (await cluster.end(cluster["b"], run_id)).outputs == {"text": "hello"}
            assert [len(kept(cluster[id])) for id in "abc"] == [1, 0, 1]


async def test_crash_before_settling_records_no_artifact(base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with trio.fail_after(2 * DEFAULT_TIMEOUT_SECONDS):
        async with members(base) as cluster:
            with monkeypatch.context() as patch:
                patch.setattr(Host, "_settled", lambda *_: None)
                run_id = await cluster.start(MAKE + READ, cluster["b"], then="true")
                await until(lambda: kept(cluster["a"]))
                await cluster["a"].kill()
            assert cluster["b"].member.runs.artifacts(run_id) == []
            await cluster["a"].restart()
            assert (await cluster.end(cluster["b"], run_id)).outputs == {"text": "hello"}


@pytest.mark.parametrize("is_new", [True, False])
async def test_large_file_uses_a_dedicated_connection_if_supported(tmp_path: Path, is_new: bool) -> None:
    certificates, blobs, requests = (
        generate_dev_certificates(tmp_path, "demo", ["a", "b"]),
        MemoryBlobs(),
        list[pb.FileRequest](),
    )
    small, large = blobs.put([b"small"]), blobs.put([b"large" * 500_000])

    async def file(request: pb.FileRequest, _caller: object) -> AsyncGenerator[pb.FileChunk]:
        requests.append(request)
        chunks = list(blobs.read(request.sha256))
        if is_new and request.apart and len(chunks) > 1:
            yield pb.FileChunk(apart=True)
            return
        for chunk in chunks:
            yield pb.FileChunk(data=chunk)

    async def copied(sha256: str) -> bytes:
        async with copy(server.addresses[0], sha256) as chunks:
            return await trio.to_thread.run_sync(b"".join, chunks)

    security, files = ServerSecurity(certificates.members["a"], "demo"), blobs.read if is_new else None
    async with (
        open_server({"Workflows": {"File": file}}, listen=["127.0.0.1:0"], security=security, files=files) as server,
        trio.open_nursery() as nursery,
    ):
        copy = FileConnections(nursery, ClientSecurity(certificates.members["b"], "demo"))
        assert await copied(small.sha256) == b"small"
        assert await copied(large.sha256) == b"large" * 500_000
        assert all(request.apart and request.here for request in requests)
        nursery.cancel_scope.cancel()


async def test_idle_file_connection_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise connections would accumulate as workers come and go."""
    monkeypatch.setattr("graft.transport.channel_pool.UNUSED_SECONDS", 0.1)

    async def file(request: pb.FileRequest, _caller: object) -> AsyncGenerator[pb.FileChunk]:
        yield pb.FileChunk(data=b"content")

    services = {"Workflows": {"File": file}}
    async with open_server(services, listen=["127.0.0.1:0"]) as server, trio.open_nursery() as nursery:
        copy = FileConnections(nursery)
        for _ in range(2):  # the second iteration reconnects
            async with copy(server.addresses[0], "0f" * 32) as chunks:
                await pause(0.3)
                assert await trio.to_thread.run_sync(b"".join, chunks) == b"content"
            assert len(server.connections) == 1
            await until(lambda: not server.connections)
        await until(lambda: not nursery.child_tasks)


# Shared storage


async def test_shared_storage_replaces_replication(base: Path) -> None:
    store = MemoryStore()
    shared, later = ObjectBlobs(store, "memory"), ObjectBlobs(store, "memory", min_age_seconds=0)
    with trio.fail_after(2 * DEFAULT_TIMEOUT_SECONDS):
        async with members(base, shared) as cluster:
            wait = "[nodes.pause]\nneeds = ['make']\nwait = 'signal'\nsignal = 'go'\n"
            flow = MAKE + wait + READ.replace("[nodes.read]", "[nodes.read]\nneeds = ['pause']")
            run_id = await cluster.start(flow, cluster["b"], then="true")
            runs = cluster["b"].member.runs
            await until(lambda: runs.step_result(run_id, "make").status == "succeeded")
            assert [len(kept(cluster[id])) for id in "abc"] == [1, 0, 0]
            await cluster["a"].kill()  # its local copy is not needed
            leader = await cluster.leader("bc")
            await runs.signal(run_id, "go")
            assert (await cluster.end(cluster["b"], run_id)).outputs == {"text": "hello"}
            assert await leader.collector.collect_from(later) == 0
            await runs.remove([run_id])
            while not await leader.collector.collect_from(later):
                await trio.lowlevel.checkpoint()
            assert later.untouched(1e12) == frozenset()


async def test_step_waits_for_its_upload_to_shared_storage(base: Path) -> None:
    shared = ObjectBlobs(MemoryStore(), "memory")
    shared.claim("other")
    with trio.fail_after(2 * DEFAULT_TIMEOUT_SECONDS):
        async with members(base, shared) as cluster:
            run_id = await cluster.start(MAKE + READ, cluster["b"], then="true")
            await until(lambda: kept(cluster["a"]))
            await until(lambda: any("memory belongs to the cluster other" in text for text in cluster.told))
            await never(lambda: cluster["b"].member.runs.step_result(run_id, "make").status == "succeeded", 0.2)
            shared._store.delete("owner")  # as the message advises
            assert (await cluster.end(cluster["b"], run_id)).outputs == {"text": "hello"}
            await until(lambda: "memory is available again" in cluster.told)


async def test_hung_shared_storage_does_not_exhaust_the_thread_pool(base: Path) -> None:
    answers, log = threading.Event(), lambda level, text: None

    class Silent(ObjectBlobs):
        def claim(self, cluster: str) -> None:
            answers.wait(2 * DEFAULT_TIMEOUT_SECONDS)

    async with members(base, ObjectBlobs(MemoryStore(), "memory")) as cluster, trio.open_nursery() as nursery:
        files = SharedFiles(cluster["a"].collector, Silent(MemoryStore(), "memory"), "test", log)
        for _ in range(100):
            nursery.start_soon(files.upload, ["0f" * 32])
        await trio.testing.wait_all_tasks_blocked()
        available = trio.to_thread.current_default_thread_limiter().available_tokens
        nursery.cancel_scope.cancel()
        answers.set()
        assert available


async def test_existing_files_are_uploaded_to_shared_storage(base: Path) -> None:
    with trio.fail_after(2 * DEFAULT_TIMEOUT_SECONDS):
        async with members(base) as cluster:
            run_id = await cluster.start(MAKE + READ, cluster["b"], then="true")
            await cluster.end(cluster["b"], run_id)
            cluster.shared = shared = ObjectBlobs(MemoryStore(), "memory")
            await cluster["a"].kill()
            await cluster["a"].restart()
            await until(lambda: shared.has(kept(cluster["a"])[0]))


async def test_large_file_is_replicated_sequentially(base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This reaches a majority in half the time of parallel transfers."""
    monkeypatch.setattr("graft.member.cluster.files.LARGE", 1)
    at_once, copy = [0], Cluster.copy

    @asynccontextmanager
    async def counted(cluster: Cluster, address: str, sha256: str) -> AsyncIterator[Iterator[bytes]]:
        at_once.append(at_once[-1] + 1)
        async with copy(cluster, address, sha256) as chunks:
            yield chunks
        at_once.append(at_once[-1] - 1)

    monkeypatch.setattr(Cluster, "copy", counted)
    with trio.fail_after(2 * DEFAULT_TIMEOUT_SECONDS):
        async with members(base) as cluster:
            run_id = await cluster.start(MAKE, cluster["b"], then="true")
            assert (await cluster.end(cluster["b"], run_id)).status == "succeeded"
            await until(lambda: all(kept(node) for node in cluster.running) and not at_once[-1])
            assert at_once == [0, 1, 0, 1, 0]


async def test_step_cancelled_during_a_fetch_never_starts(autojump_clock: object) -> None:
    assignments, settled, is_here = list[Assignment](), list[Outcome](), trio.Event()

    class Lacking:
        """A worker that lacks a file at first."""

        def start(self, assignment: Assignment, settle: Settle) -> None:
            assignments.append(assignment)
            if len(assignments) == 1:
                settle(assignment, Outcome("failed", lacks="some hash"))

    class Files:
        async def fetch(self, sha256: str) -> None:
            await is_here.wait()

        async def prefetch(self, hashes) -> None:
            assert not hashes

        async def replicate(self, *_: object) -> None:
            raise AssertionError("it kept none")

    node = PlanNode("a", SleepAction(("const", 1)))
    assignment = SimpleNamespace(key=(1, 0, 0), token=7, app=None, recall=None, state=(), node=node, lookup=None)
    async with trio.open_nursery() as nursery:
        worker = Pipeline([Replication(cast(Any, Files()), nursery)], cast(Any, Lacking()), nursery)
        worker.start(cast(Any, assignment), lambda _, outcome: settled.append(outcome))
        await trio.sleep(1)
        worker.cancel((1, 0, 0), 7)
        is_here.set()
        await trio.sleep(1)
        assert (len(assignments), [outcome.status for outcome in settled]) == (1, ["cancelled"])
        nursery.cancel_scope.cancel()
