"""A step's files are on disk before its result is. `tests/power_cuts` cuts the power of a real kernel."""

import errno
import os
import shutil
import subprocess
import sys
import threading
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from textwrap import dedent

import pytest

from graft.cli import main
from graft.dispatch import environment_fingerprints, run_directories, step_sync, workspaces
from graft.dispatch.environment_fingerprints import Fingerprint, FingerprintFiles
from graft.dispatch.synced_boots import FILE
from graft.member.embedded.engine import SYNC_VARIABLE
from graft.platform import LINUX, file_sync
from graft.worker.files import written_paths
from tests.member.server.harness import Field
from tests.support.servers import plan_of
from tests.support.waiting import never, until

linux_only = pytest.mark.skipif(not LINUX, reason="needs syncfs")


class Disk:
    """A stand-in for `sync_paths`, which waits until `is_free` is set."""

    def __init__(self):
        self.syncs = []
        self.error = None
        self.is_free = threading.Event()
        self.is_free.set()

    def sync(self, paths):
        self.syncs.append({os.fsdecode(path) for path in paths})
        self.is_free.wait()
        return file_sync.SyncReport({}, dict.fromkeys(paths, self.error) if self.error else {})


@pytest.fixture(autouse=True)
def default_settings(monkeypatch, tmp_path):
    monkeypatch.delenv(SYNC_VARIABLE, raising=False)
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def disk(monkeypatch):
    disk = Disk()
    monkeypatch.setattr(step_sync, "sync_paths", disk.sync)
    yield disk
    disk.is_free.set()


def run_locally(name, text, *options):
    Path(name).write_text(dedent(text))
    assert main(["run", name, *options]) == 0


@asynccontextmanager
async def serve(field, **settings):
    settings = {"engine.lease": "30s", "storage.sync_steps": True} | settings
    async with field.open("a", "a", **settings) as process, field.client() as client:
        await until(lambda: process.member.host.engine.state.meta.first_strict_run)
        yield process, client


async def has_built(client, run_id):
    return any(step.status == "succeeded" for step in (await client.get(run_id)).steps)


# Local runs


def test_a_command_syncs_its_directories_and_known_outputs(disk, tmp_path):
    output = tmp_path / "elsewhere.txt"
    (tmp_path / "sub").mkdir()
    run_locally("flow.toml", f'nodes.book = {{ run = "echo 42 >> {output}", effect = "once", cwd = "sub" }}')
    (paths,) = disk.syncs
    assert {str(tmp_path), str(tmp_path / "sub"), str(output)} < paths
    assert str(tmp_path / ".graft/scratch") in paths


@linux_only
@pytest.mark.parametrize(
    ("body", "syncs"),
    [
        ("Path('rows.csv').write_text('1')", 1),
        ("os.rename('old', 'new')", 1),
        ("os.write(LOG, b'1')", 1),
        ("os.system('true')", 1),
        ("1 + 1", 0),
    ],
)
def test_a_task_is_synced_unless_it_cannot_have_written(disk, monkeypatch, body, syncs):
    monkeypatch.setattr(written_paths, "QUICK_SECONDS", 1e9)
    written_paths._start_auditing()
    Path("old").touch()
    source = f"""
        import os
        from pathlib import Path
        from graft import flow, task
        LOG = os.open("log", os.O_CREAT | os.O_WRONLY)

        @task
        async def warm_up() -> None:
            os.close(os.open("log", os.O_RDONLY))

        @task
        async def extract() -> None:
            {body}

        @flow
        async def etl() -> None:
            await warm_up()
            await extract()
    """
    run_locally("flow.py", source)
    assert len(disk.syncs) == 1 + syncs


PROBES = """
import sys
from graft.worker.files import written_paths
from graft.worker.files.written_paths import WriteProbe

hooks = []
sys.addaudithook(lambda event, _: event == "sys.addaudithook" and hooks.append(event))

written_paths.QUICK_SECONDS = -1
assert WriteProbe().may_have_written()
assert not hooks, "a long task has installed the hook"

written_paths.QUICK_SECONDS = 1e9
first = WriteProbe()
concurrent = WriteProbe()
assert first.may_have_written()
assert concurrent.may_have_written()
assert not WriteProbe().may_have_written()
assert len(hooks) == 1
"""


@linux_only
def test_the_audit_hook_waits_for_a_short_task_and_tasks_that_began_without_it_are_synced():
    subprocess.run([sys.executable, "-c", PROBES], check=True)  # A hook would stay in this process.


def test_a_hit_syncs_only_what_it_restores(disk, tmp_path):
    flow = 'nodes.make = { run = "echo 1 > out", output = "file", output_path = "out", cache = "1h" }'
    run_locally("flow.toml", flow)
    disk.syncs.clear()
    run_locally("flow.toml", flow)
    assert disk.syncs == []
    Path("out").unlink()
    run_locally("flow.toml", flow)
    assert disk.syncs == [{str(tmp_path / "out")}]


def test_an_ephemeral_run_and_the_variable_turn_syncing_off(disk, monkeypatch):
    run_locally("flow.toml", 'nodes.a.run = "touch a"', "--ephemeral")
    monkeypatch.setenv(SYNC_VARIABLE, "false")
    run_locally("flow.toml", 'nodes.a.run = "touch a"')
    assert disk.syncs == []
    monkeypatch.setenv(SYNC_VARIABLE, "perhaps")
    assert main(["run", "flow.toml"]) == 2


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC, errno.EDQUOT])
def test_a_failed_sync_parks_the_step_until_it_is_retried(disk, capsys, code):
    disk.error = OSError(code, "Disk error")
    Path("flow.toml").write_text(
        'nodes.a.run = "echo a >> calls"\nnodes.b = { needs = ["a"], run = "echo b >> calls" }'
    )
    assert main(["run", "flow.toml", "--id", "r"]) == 3
    assert "the files of a may be incomplete: syncing them failed" in " ".join(capsys.readouterr().err.split())
    assert main(["resume", "r"]) == 3
    assert Path("calls").read_text() == "a\n"
    disk.error = None
    assert main(["retry", "r"]) == 0
    assert Path("calls").read_text() == "a\na\nb\n"


def test_a_file_system_that_cannot_sync_parks_nothing(disk):
    disk.error = OSError(errno.ENOSYS, "Function not implemented")
    run_locally("flow.toml", 'nodes.a.run = "touch a"')


def test_a_run_that_has_waited_long_names_the_setting_once(disk, monkeypatch, capsys):
    monkeypatch.setattr(step_sync, "NOTICEABLE_SECONDS", 0)
    monkeypatch.setattr(step_sync, "SLOW_SECONDS", 0)
    run_locally("flow.toml", 'nodes.a.run = "true"\nnodes.b = { needs = ["a"], run = "true" }')
    assert capsys.readouterr().err.count(SYNC_VARIABLE) == 1


# System calls


@linux_only
def test_a_file_system_is_synced_once_and_its_error_concerns_all_its_paths(monkeypatch, tmp_path):
    paths = [bytes(tmp_path), bytes(tmp_path / "removed/file")]
    assert file_sync.sync_paths(paths).errors == {}
    calls = []

    def fail(directory):
        calls.append(directory)
        raise OSError(errno.EIO, "")

    monkeypatch.setattr(file_sync, "sync_file_system", fail)
    assert (list(file_sync.sync_paths(paths).errors), calls) == (paths, paths[:1])


def test_macos_syncs_the_known_files_and_their_directories(monkeypatch, tmp_path):
    synced = []
    monkeypatch.setattr(file_sync, "LINUX", False)
    monkeypatch.setattr(file_sync, "sync_file", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
    monkeypatch.setattr(file_sync, "sync_directory", synced.append)
    (file := tmp_path / "out").touch()
    file_sync.sync_paths([bytes(file)])
    assert synced == [file.stat().st_ino, bytes(tmp_path)]


def test_every_version_of_a_fingerprint_is_synced(monkeypatch, tmp_path):
    synced = []
    monkeypatch.setattr(environment_fingerprints, "sync_file", lambda file: synced.append(os.read(file, 1000)))
    files = FingerprintFiles(tmp_path)
    files.write("run", Fingerprint(b"", {}, env_files=b"staging.env"), sync=False)
    files.sync()
    assert files.share("run", "child")
    files.write("run", Fingerprint(b"", {}, env_files=b"other.env"))
    assert [b"staging.env" in data for data in synced] == [True, False]
    assert (files.load("run").env_files, files.load("child").env_files) == (b"other.env", b"staging.env")


def test_a_step_that_runs_out_of_memory_does_not_stop_the_systemd_unit():
    assert "\nOOMPolicy=continue\n" in (Path(__file__).parents[2] / "examples/deploy/systemd/graft.service").read_text()


# Servers


async def test_results_wait_for_a_sync_outside_their_timeout_and_share_the_next(disk, tmp_path):
    plan = plan_of('nodes.a = { for_each = "${ range(4) }", run = "true", timeout = "1h" }', tmp_path)
    disk.is_free.clear()
    async with serve(Field(tmp_path, "a")) as (process, client):
        run_id = await client.start(plan, base=tmp_path)
        await until(lambda: len(process.pipeline._sync._waiting) == 4)
        await never(lambda: process.member.host.running < 4, 0.1)
        disk.is_free.set()
        view = await client.wait(run_id)
    assert (view.status, view.warnings) == ("succeeded", ())
    assert len(disk.syncs) <= 2


async def test_a_shutdown_parks_a_result_that_is_not_synced(disk, monkeypatch, tmp_path):
    monkeypatch.setattr(step_sync, "STOP_SECONDS", 0)
    field = Field(tmp_path, "a")
    disk.is_free.clear()
    async with serve(field, **{"engine.drain_timeout": "0s"}) as (process, client):
        run_id = await client.start(plan_of('nodes.a.run = "echo 1 >> ledger"', tmp_path), base=tmp_path)
        await until(lambda: disk.syncs)
        await process.stop()
    disk.is_free.set()
    async with serve(field) as (_, client):
        view = await client.wait(run_id)
    assert (view.steps[0].status, (tmp_path / "ledger").read_text()) == ("waiting", "1\n")
    assert view.steps[0].error.title == "the files of a may be incomplete: Graft stopped before they were synced"


PUBLISH = """
nodes.build.run = "echo production > target.conf; pwd"
nodes.review = { needs = ["build"], wait = "approval" }
nodes.publish = { needs = ["review"], run = "cat target.conf; pwd" }
outputs = { built = "${ build.out }", published = "${ publish.out }" }
"""


@linux_only
@pytest.mark.slow
@pytest.mark.parametrize(
    ("history", "survives"),
    [
        ("A:sync B:sync", True),
        ("A:sync B:sync C:off", True),
        ("A:0.7.0 A:sync B:sync", True),
        ("A:0.7.0 B:sync", False),
        ("A:off B:sync", False),
        ("A:sync A:off B:sync", False),
        ("A:sync A:deleted", False),
    ],
)
async def test_a_copy_survives_a_reboot_if_it_was_synced_throughout(monkeypatch, tmp_path, history, survives):
    field = Field(tmp_path, "a")
    (bundle := tmp_path / "flow").mkdir()
    (bundle / "target.conf").write_text("staging\n")
    starts = [start.split(":") for start in history.split()]
    for index, (boot, mode) in enumerate(starts):
        monkeypatch.setattr(workspaces, "boot_id", lambda boot=boot: boot * 8)
        if mode == "deleted":
            shutil.rmtree(tmp_path / "a" / run_directories.BUNDLES)
        async with serve(field, **{"storage.sync_steps": mode != "off"}) as (_, client):
            if index == 0:
                run_id = await client.start(plan_of(PUBLISH), bundle=bundle)
                await until(partial(has_built, client, run_id))
            elif index == len(starts) - 1:
                await client.approve(run_id, "review")
                view = await client.wait(run_id)
        if mode == "0.7.0":  # Its copies have the same names.
            (tmp_path / "a" / FILE).unlink()
    if survives:
        assert (view.outputs["published"], view.warnings[-1:]) == (f"production\n{view.outputs['built']}", ())
    else:  # The journal restores it.
        assert (view.outputs["published"].split()[0], view.warnings) == ("production", ())
