"""Runs from uploaded bundles, on a member without the flow directory."""

from __future__ import annotations

import os
import subprocess
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from hashlib import sha256
from pathlib import Path

import msgspec
import pytest
import trio
import trio.testing

from graft.api import bundle_contents
from graft.api.bundles import BundledFile, bundle_base, encode_manifest
from graft.client import Client
from graft.client import bundles as sending
from graft.dispatch.workspaces import unpack
from graft.errors import StorageError, StoreCorrupt, UsageError
from graft.interfaces import Blob
from graft.member.embedded.engine import Embedded
from graft.plan import Plan
from graft.platform import LINUX
from graft.service.bundles import Bundles
from graft.storage.blobs import BlobDirectory
from graft.transport.proto import graft_pb2 as pb
from graft_dsl import compile_file
from tests.support.servers import open_engine, open_services
from tests.support.waiting import until

FLOW = """
graft = 1
name  = "main"
[nodes.program]
run = "./tool.sh"
[nodes.function]
python = "shop:total"
[nodes.sub]
flow = "sub/flow.toml"
[nodes.made]
needs       = ["program"]
run         = "cat data/in.txt data/in.txt > out.txt"
output      = "file"
output_path = "out.txt"
[nodes.gate]
needs = ["program"]
run   = "cat gate.txt"
[outputs]
found = "${ [program.out, function.out, sub.out.text] }"
size  = "${ made.out.size }"
gate  = "${ gate.out }"
"""
SUB = 'graft = 1\nname = "sub"\n[nodes.a]\nrun = "cat here.txt"\n[outputs]\ntext = "${ a.out }"\n'


@pytest.fixture
def flow(tmp_path: Path) -> Path:
    files = {
        "flow.toml": FLOW,
        "tool.sh": "#!/bin/sh\ncat data/in.txt\n",
        "data/in.txt": "in",
        "shop.py": "import prices\n\ndef total() -> int:\n    return prices.ALL\n",
        "prices.py": "ALL = 7\n",
        "sub/flow.toml": SUB,
        "sub/here.txt": "below",
        "gate.txt": "open",
    }
    for name, text in files.items():
        (tmp_path / "flow" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "flow" / name).write_text(text)
    (tmp_path / "flow/tool.sh").chmod(0o755)
    return tmp_path / "flow"


@pytest.fixture
def no_python_step(flow: Path) -> None:
    """Save the process that a bundle's Python steps need."""
    (flow / "flow.toml").write_text(FLOW.replace('python = "shop:total"', "value = 7"))


@asynccontextmanager
async def opened(tmp_path: Path) -> AsyncIterator[tuple[Embedded, Client]]:
    with trio.fail_after(60):
        async with open_engine(tmp_path) as engine, open_services(engine) as address, Client(address) as client:
            yield engine, client


def plan_in(flow: Path) -> Plan:
    return compile_file(flow / "flow.toml").plan


def laid_out(tmp_path: Path) -> list[Path]:
    directory = tmp_path / "data" / "bundles"
    return list(directory.iterdir()) if directory.exists() else []


async def test_a_flow_runs_from_its_bundle(tmp_path: Path, flow: Path) -> None:
    plan = plan_in(flow)
    async with opened(tmp_path) as (_, client):
        sent = await client.send_bundle(plan, flow)
        assert (sent.count, sent.sent) == (8, 8)
        (flow / "gate.txt").write_text("now shut")
        assert (await client.send_bundle(plan, flow)).sent == 1, "only what has changed"
        os.rename(flow, tmp_path / "gone")
        run_id = await client.start(plan, base=sent.base)
        view = await client.wait(run_id)
        assert view.outputs == {"found": ["in", 7, "below"], "size": 4, "gate": "open"}, view.error
        await until(lambda: not laid_out(tmp_path))


@pytest.mark.usefixtures("no_python_step")
async def test_a_retry_uses_the_original_files(tmp_path: Path, flow: Path) -> None:
    """This holds after the source has changed, and across a restart."""
    (flow / "gate.txt").unlink()
    plan = plan_in(flow)
    async with opened(tmp_path) as (_, client):
        run_id = await client.start(plan, bundle=flow)
        assert (await client.wait(run_id)).status == "failed"
    (flow / "gate.txt").write_text("open")
    (flow / "tool.sh").write_text("#!/bin/sh\necho changed\n")
    async with opened(tmp_path) as (_, client):
        await client.retry(run_id)
        view = await client.wait(run_id)
        assert view.error is not None
        assert "gate.txt" in next(view.error.leaves()).detail
        again = await client.wait(await client.start(plan, bundle=flow))
        assert again.outputs["found"][0] == "changed"


async def collect(engine: Embedded, files: BlobDirectory, left: int) -> None:
    """Collect garbage. Recently touched files survive until the next pass."""
    while len(files.hashes()) > left:
        await engine.remove([])


@pytest.mark.usefixtures("no_python_step")
async def test_a_bundle_is_kept_for_runs_and_schedules(tmp_path: Path, flow: Path) -> None:
    text = (flow / "flow.toml").read_text()
    (flow / "flow.toml").write_text(text + '[[schedules]]\ncron = "0 6 1 1 *"\n')
    compiled = compile_file(flow / "flow.toml")
    files = BlobDirectory(tmp_path / "data" / "files")
    async with opened(tmp_path) as (engine, client):
        sent = await client.send_bundle(compiled.plan, flow)
        await client.set_schedules(compiled.plan, compiled.schedules, base=sent.base)
        run_id = await client.start(compiled.plan, base=sent.base)
        await client.wait(run_id)
        files.put([b"out of date"])
    async with opened(tmp_path) as (engine, client):  # a new process has no pins
        await engine.remove([run_id])
        await collect(engine, files, 9)
        assert len(files.hashes()) == 9, "the schedule needs them"
        triggered = await client.trigger_schedule("main")
        await client.remove_schedules(["main"])
        assert (await client.wait(triggered)).status == "succeeded"
        await engine.remove([triggered])
        await collect(engine, files, 0)


@pytest.mark.usefixtures("no_python_step")
async def test_a_fresh_upload_survives_garbage_collection(tmp_path: Path, flow: Path) -> None:
    plan = plan_in(flow)
    async with opened(tmp_path) as (engine, client):
        old = await client.start(plan, bundle=flow)
        await client.wait(old)
        sent = await client.send_bundle(plan, flow)
        await engine.remove([old])
        assert (await client.wait(await client.start(plan, base=sent.base))).status == "succeeded"


@pytest.mark.skipif(not LINUX, reason="only Linux can sync a file system")
@pytest.mark.parametrize("is_uploaded", [True, False])
async def test_many_files_share_their_syncs(tmp_path: Path, flow: Path, monkeypatch, is_uploaded: bool) -> None:
    hashes = {sha256(b"%d" % number).hexdigest() for number in range(40)}
    for number in range(40):
        (flow / f"data/{number}.txt").write_text(str(number))
    stored = tmp_path / "data/files"
    plan = plan_in(flow)
    syncs = []  # each with the number of files that had their names by then

    def record(kind: str):
        return lambda _: syncs.append((kind, len(hashes.intersection(os.listdir(stored)))))

    async with opened(tmp_path) as (engine, client):
        monkeypatch.setattr("graft.storage.blobs.directory.sync_file", record("file"))
        monkeypatch.setattr("graft.storage.blobs.directory.sync_directory", record("directory"))
        monkeypatch.setattr("graft.platform.file_sync.sync_file_system", record("all"))
        if is_uploaded:
            await client.send_bundle(plan, flow)
        else:
            await Bundles(engine).copy_files(bundle_contents.collect_files(flow, plan))
    assert syncs == [("all", 0), ("directory", 40), ("file", 40), ("directory", 40)], "the last two store the manifest"


def test_a_failed_batch_leaves_no_files(tmp_path: Path) -> None:
    files = [(sha256(b"%d" % number).hexdigest(), [b"%d" % number]) for number in range(20)]
    with pytest.raises(StoreCorrupt):
        BlobDirectory(tmp_path).put_all([*files, ("0f" * 32, [b"changed"])])
    assert not [name for name in os.listdir(tmp_path) if name.startswith(".new-")]


async def test_a_slow_upload_does_not_block_others(tmp_path: Path) -> None:
    async def stalled() -> AsyncIterator[pb.BundlePiece]:
        await trio.sleep_forever()
        yield pb.BundlePiece()

    async with opened(tmp_path) as (engine, client), trio.open_nursery() as nursery:
        bundles = Bundles(engine)
        for _ in range(100):
            nursery.start_soon(bundles.receive, [BundledFile("a", 1, "0f" * 32)], stalled())
        await trio.testing.wait_all_tasks_blocked(0.1)
        with trio.fail_after(60):
            await client.status()
        nursery.cancel_scope.cancel()


async def test_a_missing_bundle_rejects_the_start(tmp_path: Path, flow: Path) -> None:
    async with opened(tmp_path) as (engine, client):
        with pytest.raises(UsageError, match="the cluster has no bundle 0f0f0f0f0f0f"):
            await client.start(plan_in(flow), base=bundle_base("0f" * 32))
        listed = BlobDirectory(tmp_path / "data" / "files").put([encode_manifest([BundledFile("a", 1, "0e" * 32)])])
        with pytest.raises(UsageError, match="the cluster is missing 1 files of the bundle"):
            await client.start(plan_in(flow), base=bundle_base(listed.sha256))
        assert engine.runs() == []


async def test_invalid_manifests_and_files_are_rejected(
    tmp_path: Path, flow: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    plan, files = plan_in(flow), BlobDirectory(tmp_path / "data" / "files")
    async with opened(tmp_path) as (_, client):
        with monkeypatch.context() as patch:
            patch.setattr(
                sending, "encode_manifest", lambda files: msgspec.json.encode([BundledFile("../x", 1, "0f" * 32)])
            )
            with pytest.raises(UsageError, match="is not a path inside the bundle"):
                await client.send_bundle(plan, flow)
        assert files.hashes() == []
        with monkeypatch.context() as patch:
            lie = lambda name, path, may_be_key: BundledFile(name, 3, "0f" * 32)  # noqa: E731
            patch.setattr(bundle_contents, "_hash_file", lie)
            with pytest.raises(UsageError, match="changed during the upload"):
                await client.send_bundle(plan, flow)


def test_an_oversized_file_is_not_unpacked(tmp_path: Path) -> None:
    blobs = BlobDirectory(tmp_path / "files")
    blob: Blob = blobs.put([b"much more"])
    with pytest.raises(StoreCorrupt, match="larger than its size in the bundle manifest"):
        unpack(blobs, [BundledFile("a", 1, blob.sha256)], tmp_path / "bundles" / "one", tmp_path)
    assert list((tmp_path / "bundles").iterdir()) == []


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_steps_of_another_user_can_write_files(public_path: Path) -> None:
    """A bundle may contain the output of an earlier local run, which a step overwrites."""
    blobs = BlobDirectory(public_path / "files")
    blob = blobs.put([b"#!/bin/sh\ntouch sub/made made && echo anew > sub/x\n"])
    files = [BundledFile("sub/x", blob.size, blob.sha256), BundledFile("do", blob.size, blob.sha256, is_program=True)]
    os.chown(public_path / "files", 65534, 65534)
    unpack(blobs, files, public_path / "bundles" / "one", public_path / "files")
    done = subprocess.run(["./do"], cwd=public_path / "bundles" / "one", user=65534, group=65534, extra_groups=[])
    assert done.returncode == 0
    assert (public_path / "bundles/one/sub/x").read_text() == "anew\n"
    assert (public_path / "bundles/one/sub/made").stat().st_uid == 65534
    assert (public_path / "bundles").stat().st_uid == 0, "or they could put a link there, and root would follow it"


@pytest.mark.usefixtures("no_python_step")
async def test_a_failure_to_unpack_is_retried(tmp_path: Path, flow: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from graft.dispatch import workspaces

    requests = []

    def unlucky(*args: object) -> None:
        requests.append(args)
        if len(requests) == 1:
            raise StorageError("the disk is full")
        unpack(*args)  # type: ignore[arg-type]

    monkeypatch.setattr(workspaces, "unpack", unlucky)
    async with opened(tmp_path) as (_, client):
        assert (await client.wait(await client.start(plan_in(flow), bundle=flow))).status == "succeeded"


async def test_a_step_cancelled_during_unpacking_never_starts(
    tmp_path: Path, flow: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from graft.dispatch import workspaces

    started, may_go_on = threading.Event(), threading.Event()

    def slow(*args: object) -> None:
        started.set()
        may_go_on.wait(60)
        unpack(*args)  # type: ignore[arg-type]

    monkeypatch.setattr(workspaces, "unpack", slow)
    (flow / "flow.toml").write_text(f"graft = 1\nname = 'main'\n[nodes.a]\nrun = 'touch {tmp_path}/made'\n")
    async with opened(tmp_path) as (_, client):
        run_id = await client.start(plan_in(flow), bundle=flow)
        await until(started.is_set)
        await client.cancel(run_id)
        may_go_on.set()
        assert (await client.wait(run_id)).status == "cancelled"
    assert not (tmp_path / "made").exists()
