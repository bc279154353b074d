# ruff: noqa: F811 - an imported fixture
"""A successful run keeps only its final files, which an author can fetch, and with which later runs can start."""

from contextlib import suppress
from functools import partial
from hashlib import sha256
from types import SimpleNamespace

import pytest

from graft.api.starts import Start
from graft.errors import Denied, RunConflict
from graft.service.carried_files import release
from graft.use_cases.operations.artifacts import download_artifact, list_final_files, read_final_file
from graft_dsl import compile_file
from tests.member.server.harness import Field
from tests.member.server.test_carried_files import READER, cluster, parked, read_by  # noqa: F401
from tests.support.waiting import until

pytestmark = pytest.mark.slow

PARTS = """
    nodes.split.run = "echo 1 > a.part; echo 2 > b.part; echo 3 > c.part"
    nodes.trim = { needs = ["split"], run = "rm -f c.part" }
    nodes.count = { needs = ["trim"], run = "cat *.part | xargs" }
    outputs.read = "${ count.out }"
"""


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch):
    monkeypatch.setattr(release, "POLL_SECONDS", 0.05)
    monkeypatch.setattr("graft.service.maintenance.blob_collector.RELEASE_POLL_SECONDS", 0.05)


def stored(base):
    """Return the contents of all members' stored files."""
    paths = [path for name in "abc" for path in (base / name / "files").rglob("*") if path.is_file()]
    contents = b""
    for path in paths:
        with suppress(FileNotFoundError):  # It was collected meanwhile.
            contents += path.read_bytes()
    return contents


async def wait_for_status(client, size):
    async def has_size():
        return (await client.status()).final_file_bytes == size

    await until(has_size)


async def retry(client, run_id, path, **options):
    await client.retry(run_id, path, **options)
    return await client.wait(run_id)


@pytest.mark.release
async def test_only_final_files_remain(cluster, tmp_path):
    async with cluster() as flows:
        view = await flows.run(f"""
            nodes.write.run = '''echo deleted-$((6 * 7)) > token; echo replaced-$((6 * 7)) > state
                echo scratch-$((6 * 7)) > "$GRAFT_SCRATCH/x"; echo final-$((6 * 7)) > report; touch empty
                echo private > own; chmod 600 own; mkdir -m 700 home; echo private > home/key'''
            nodes.read = {{ {READER}, run = "rm token; echo new > state" }}
            on.success.run = '''until test -e {tmp_path}/go; do sleep 0.05; done
                cat "$GRAFT_SCRATCH/x" > {tmp_path}/hooked'''
        """)
        client = flows.client
        listed = await list_final_files(client, view.run_id, ())
        assert [(file.name, file.sha256) for file in listed if file.withheld] == [("home/key", ""), ("own", "")]
        files = await client.final_files(view.run_id)
        assert [(file.path, file.name) for file in files] == [
            ("write", "empty"),
            ("write", "report"),
            ("read", "state"),
        ]

        # The release of a later run shows that this one has been passed over for its hook.
        await flows.exchange('echo other > "$GRAFT_SCRATCH/x"; echo 1 > y', "true")
        await wait_for_status(client, len("final-42\nnew\nprivate\nprivate\nscratch-42\n1\n"))
        assert b"deleted-42" in stored(tmp_path)
        (tmp_path / "go").touch()
        await until(
            lambda: not any(text in stored(tmp_path) for text in (b"deleted-42", b"replaced-42", b"scratch-42"))
        )
        assert (tmp_path / "hooked").read_text() == "scratch-42\n"
        await wait_for_status(client, len("final-42\nnew\nprivate\nprivate\n1\n"))

        for file, content in zip(files, ("", "final-42\n", "new\n"), strict=True):
            await download_artifact(read_final_file(client, view.run_id, file), file, tmp_path / "got")
            assert (tmp_path / "got").read_text() == content
        with pytest.raises(RunConflict, match="does not have that file"):
            await client.read_final_file(view.run_id, sha256(b"private\n").hexdigest())
        assert await client.artifacts(view.run_id) == ()


@pytest.mark.release
@pytest.mark.parametrize("is_released", [True, False])
async def test_a_retry_sees_the_final_state(cluster, monkeypatch, is_released):
    if not is_released:
        monkeypatch.setattr(release, "POLL_SECONDS", 3600)
    async with cluster() as flows:
        view = await flows.run("""
            nodes.write.run = 'echo old > state; echo 1 > gone; mkdir "$GRAFT_SCRATCH/d"; echo 1 > "$GRAFT_SCRATCH/d/x"'
            [nodes.look]
            needs = ["write"]
            for_each = [1, 2]
            run = 'echo $(cat state; ls; ls "$GRAFT_SCRATCH"); touch .seen'
            [nodes.finish]
            needs = ["look"]
            run = "rm -f gone; echo final > state"
            [outputs]
            read = "${ look.out }"
        """)
        assert read_by(view)[0] == "old flow.toml gone state d"
        if is_released:
            await wait_for_status(flows.client, len("final\n"))
        view = await retry(flows.client, view.run_id, "look[0]", on_stale="keep")
        assert "$GRAFT_SCRATCH/d/x" in parked(view)
        assert f"graft retry {view.run_id} --from write" in parked(view)
        await flows.client.cancel(view.run_id)
        await flows.client.wait(view.run_id)
        view = await retry(flows.client, view.run_id, "write")
        assert (read_by(view)[0], view.warnings) == ("old flow.toml gone state d", ())


async def start_from_count(flows, source):
    plan = compile_file(flows.directory / "flow.toml").plan
    base = (await flows.client.send_bundle(plan, flows.directory)).base
    start = Start(plan, {}, base, given={"split": "", "trim": ""}, files_from=source)
    return await flows.client.wait(await flows.client.start_run(start))


@pytest.mark.release
async def test_a_new_run_starts_with_final_files_until_they_are_evicted(cluster):
    async with cluster() as flows:
        client = flows.client
        first = await flows.run(PARTS)
        second = await start_from_count(flows, first.run_id)
        assert (read_by(second), second.warnings) == ("1 2", ())
        await wait_for_status(client, 8)

        async def evict_all():  # One pass skips a run whose journal is being rewritten.
            await release.evict(flows.members["a"].member.host, 1 << 60)
            return not (await client.status()).final_file_bytes

        await until(evict_all)
        assert await client.final_files(first.run_id) == ()
        with pytest.raises(RunConflict, match="evicted to free space: ") as refusal:
            await client.retry(first.run_id, "count")
        assert "--from split" in refusal.value.hint
        assert "evicted" in parked(await start_from_count(flows, first.run_id))
        assert "evicted" in parked(await retry(client, first.run_id, "count", force=True))
        await client.cancel(first.run_id)
        await client.wait(first.run_id)
        view = await retry(client, first.run_id, "split")
        assert (read_by(view), view.warnings) == ("1 2", ())


@pytest.mark.release
async def test_a_full_quota_evicts_the_oldest_files(cluster):
    async with cluster(namespaces={"default": {"max_stored_bytes": "1MiB"}}) as flows:
        old, new = [await flows.run("nodes.write.run = 'head -c 600000 /dev/urandom > x'") for _ in range(2)]
        await wait_for_status(flows.client, 600000)
        assert await flows.client.final_files(old.run_id) == ()
        assert [file.name for file in await flows.client.final_files(new.run_id)] == ["x"]


async def test_a_single_server_keeps_final_files_and_a_viewer_gets_no_files(tmp_path):
    field = Field(tmp_path, "a")
    directory = tmp_path / "flow"
    directory.mkdir()
    (directory / "flow.toml").write_text(PARTS)
    async with field.together("a") as members, field.client() as client, field.client(role="viewer") as viewer:
        await until(lambda: members["a"].member.host.engine.state.meta.first_strict_run)
        run_id = await client.start(compile_file(directory / "flow.toml").plan, bundle=directory)
        assert read_by(await client.wait(run_id)) == "1 2"
        view = await start_from_count(SimpleNamespace(client=client, directory=directory), run_id)
        assert (read_by(view), view.warnings) == ("1 2", ())
        assert [file.name for file in await client.final_files(run_id)] == ["a.part", "b.part"]

        for request in (partial(viewer.final_files, run_id), partial(viewer.read_final_file, run_id, "0" * 64)):
            with pytest.raises(Denied):
                await request()
        assert await list_final_files(viewer, run_id, ()) == []
