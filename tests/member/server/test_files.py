"""End-to-end file transfer between members, with gRPC, TLS and worker hosts."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from contextlib import aclosing
from hashlib import sha256
from itertools import count
from pathlib import Path

import pytest
import trio

from graft.engine.commands import CLUSTER_VERSION
from graft.member.cluster import member
from graft.member.server.lifecycle import MemberProcess
from graft.member.server.restore import restore
from graft.raft.driver.driver import RaftDriver
from graft.storage.blobs import BlobDirectory
from graft_dsl import compile_file, compile_text
from tests.member.server.harness import Field
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until

EXAMPLES = Path(__file__).resolve().parents[3] / "examples"
SIZE = 3_000_000  # several chunks
FLOW = """
graft = 1
name = "travel"
[nodes.make]
run = "head -c 3000000 /dev/urandom > made.bin"
output = "file"
output_path = "made.bin"
artifacts = ["made.*"]
[nodes.read]
run = "sha256sum | cut -d ' ' -f 1"
stdin = "${ make.out }"
[outputs]
read = "${ read.out }"
made = "${ make.out.sha256 }"
"""


BROUGHT = """
graft = 1
name = "brought"
[nodes.each]
for_each = "${ [1, 2, 3, 4, 5, 6] }"
run = "./tool.sh $GRAFT_STEP; sleep 0.2"
[nodes.function]
python = "shop:total"
[outputs]
each = "${ each.out }"
total = "${ function.out }"
"""


def holders(field: Field, names: Sequence[str]) -> list[str]:
    return [name for name in names if BlobDirectory(field.base / name / "files").hashes()]


def take_part(members: dict[str, MemberProcess]) -> bool:
    return all(member.has_joined for member in members.values())


async def test_founder_joins_only_once_the_cluster_version_supports_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    raise_version, tries = RaftDriver.raise_version, count()

    async def late(driver: RaftDriver, version: int) -> None:
        if next(tries) > 1:  # as if some founders had not responded yet
            await raise_version(driver, version)

    monkeypatch.setattr(RaftDriver, "raise_version", late)
    monkeypatch.setattr(member, "BOOTSTRAP_LIMIT_SECONDS", DEFAULT_TIMEOUT_SECONDS)
    async with Field(tmp_path, "a").together("a") as members:
        await until(lambda: take_part(members))
        assert members["a"].member.host.driver.version == CLUSTER_VERSION


@pytest.mark.slow
async def test_file_is_replicated_to_all_members(tmp_path: Path) -> None:
    field = Field(tmp_path, "abc")
    with trio.fail_after(120):
        async with field.together("abc") as serving:
            members: dict[str, MemberProcess] = serving
            plan = compile_text(FLOW, filename="flow.toml", base=tmp_path).plan
            async with field.client() as client:
                await until(lambda: take_part(members))
                run_id = await client.start(plan, base=tmp_path)
                view = await client.wait(run_id)
                assert view.status == "succeeded", view
                assert view.outputs["read"] == view.outputs["made"]
                await until(lambda: holders(field, "abc") == ["a", "b", "c"])
                (made,) = await client.artifacts(run_id)
                assert (made.path, made.name, made.size) == ("make", "made.bin", SIZE)
            # Any member can serve the file, even if it must fetch it first.
            BlobDirectory(tmp_path / "b" / "files").remove([made.sha256], 1e12)
            digest = sha256()
            async with field.client("b") as client, aclosing(client.file(made.sha256)) as chunks:
                async for chunk in chunks:
                    digest.update(chunk)
            assert digest.hexdigest() == made.sha256


@pytest.mark.release
@pytest.mark.parametrize("megabytes", [20, pytest.param(200, marks=pytest.mark.release)])
async def test_example_transfers_200_mb_between_members(tmp_path: Path, megabytes: int) -> None:
    example = tmp_path / "traffic"
    shutil.copytree(EXAMPLES / "traffic", example, ignore=shutil.ignore_patterns("out", "__pycache__"))
    plan = compile_file(example / "flow.toml").plan
    field = Field(tmp_path, "abc")
    with trio.fail_after(600):
        async with field.together("abc") as members, field.client() as client:
            await until(lambda: take_part(members))
            view = await client.wait(await client.start(plan, {"megabytes": megabytes}, bundle=example))
            assert view.outputs["bytes"] == megabytes * 1_000_000, view.error
            assert sum(view.outputs["pages"].values()) == megabytes * 5_000
            record, count, _ = view.steps
            assert {step.member for step in count.children} - {record.member}, "others read it, too"


@pytest.mark.release
async def test_bundle_distributes_flow_files_to_members(tmp_path: Path) -> None:
    flow = tmp_path / "laptop"
    flow.mkdir()
    (flow / "flow.toml").write_text(BROUGHT)
    (flow / "tool.sh").write_text("#!/bin/sh\ncat word.txt\n")
    (flow / "tool.sh").chmod(0o755)
    (flow / "word.txt").write_text("brought")
    (flow / "shop.py").write_text("from pathlib import Path\n\ndef total():\n    return len(Path(__file__).name)\n")
    plan = compile_file(flow / "flow.toml").plan
    field = Field(tmp_path, "abc")
    with trio.fail_after(120):
        async with field.together("abc") as members:
            async with field.client("a") as client:
                await until(lambda: take_part(members))
                sent = await client.send_bundle(plan, flow)
                assert len(holders(field, "abc")) >= 2, "a majority has it before any run names it"
                flow.rename(tmp_path / "away")
                run_id = await client.start(plan, base=sent.base)
                view = await client.wait(run_id)
                assert view.outputs == {"each": ["brought"] * 6, "total": 7}, view.error
                where = {
                    step.member for step_view in view.steps for step in (step_view, *step_view.children) if step.member
                }
                assert len(where) > 1, "several members ran its steps"
            async with field.client("c") as client:
                (tmp_path / "away").rename(flow)
                assert (await client.send_bundle(plan, flow)).sent == 0, "another member gets it from the others"
            bundles = [tmp_path / name / "bundles" for name in "abc"]
            await until(lambda: not any(list(bundle.iterdir()) for bundle in bundles))


@pytest.mark.release
async def test_files_in_a_shared_directory(tmp_path: Path) -> None:
    field, path = Field(tmp_path, "abc"), tmp_path / "shared"
    with trio.fail_after(120):
        async with field.together("abc", **{"storage.files": str(path)}) as members:
            plan = compile_text(FLOW, filename="flow.toml", base=tmp_path).plan
            async with field.client() as client:
                await until(lambda: take_part(members))
                view = await client.wait(await client.start(plan, base=tmp_path))
                assert view.outputs["read"] == view.outputs["made"], view.error
                made = str(view.outputs["made"])
                assert (path / made).is_dir()
                assert holders(field, "abc") == sorted({step.member for step in view.steps}), "only where it was needed"
                with open(tmp_path / "backup", "wb") as file:  # noqa: ASYNC230 - a test
                    await client.backup(file)
        assert restore(tmp_path / "backup", tmp_path / "new").missing == 0
