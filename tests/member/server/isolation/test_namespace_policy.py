"""The secrets and executors of namespaces, the exchange of blobs, and the warnings of `graft doctor`."""

import os
import tempfile
import time
from contextlib import closing
from pathlib import Path

import pytest

from graft.client import Client
from graft.config import load
from graft.dispatch.isolation.directories import grant_directory, prepare_data_directory
from graft.dispatch.isolation.user_blobs import UserBlobs
from graft.errors import InvalidConfig, StoreCorrupt, UsageError
from graft.service.triggers.files import _without_run_data, find_files
from graft.storage.blobs import BlobDirectory
from graft.use_cases.cluster.checks import check_isolation
from graft.worker.hosts.environment import describe_user
from graft.worker.logs.store import LogStore
from graft_dsl import compile_file
from tests.member.server.harness import Field
from tests.support.plugins import install_plugins


@pytest.mark.slow
async def test_a_namespace_gets_only_its_secrets_and_executors(tmp_path, monkeypatch):
    for path in install_plugins(tmp_path / "site").split(os.pathsep):
        monkeypatch.syspath_prepend(path)
    monkeypatch.setenv("OLD", "old")
    settings = {
        "engine.lease": "120s",
        "resources.worker_user": str(os.geteuid()),
        "resources.worker_environment": ["OLD"],
        "executors.hpc": {"type": "detached", "pass_environment": ["OLD", "OWN"]},
        "namespaces.default.environment.OWN": "d",
        "namespaces.team": {"environment": {"OWN": "t"}, "executors": ["local"]},
        "namespaces.remote": {"environment": {"OWN": "r"}, "executors": ["hpc"]},
    }
    (flow := tmp_path / "flow").mkdir()

    async def run(namespace, extra="", *, bundle=flow):
        text = (
            f"graft = 1\nname = 'f'\noutputs.o = '${{ a.out }}'\n[nodes.a]\nrun = 'printenv OLD OWN || true'\n{extra}"
        )
        (flow / "flow.toml").write_text(text)
        async with Client(f"unix:{tmp_path}/a/socket", namespace=namespace) as client:
            where = {"bundle": bundle} if bundle else {"base": flow}
            view = await client.wait(await client.start(compile_file(flow / "flow.toml").plan, **where))
        return view.outputs["o"] if view.status == "succeeded" else str(view.error)

    async with Field(tmp_path, "a").open("a", ["a"], **settings):
        assert [await run(name) for name in ("default", "team", "unlisted")] == ["old\nd", "t", ""]
        assert await run("remote", "executor = 'hpc'\ncache = '1h'") == "r"
        assert "may not run steps on members (allowed: hpc)" in await run("remote")
        assert "sends only bundles" in await run("remote", "executor = 'hpc'", bundle=None)
        with pytest.raises(UsageError, match="team may not use the executor `hpc`"):
            await run("team", "executor = 'hpc'")


@pytest.mark.slow
async def test_a_member_warns_about_variables_that_it_withholds_from_jobs(tmp_path, monkeypatch):
    for name in ("JOB_LISTED", "JOB_OWN", "JOB_WITHHELD"):
        monkeypatch.setenv(name, "a-secret")
    settings = {
        "resources.worker_environment": ["JOB_LISTED"],
        "namespaces.team.environment.JOB_OWN": "t",
        "executors.a": {"type": "slurm", "pass_environment": "JOB_*,UNSET"},
        "executors.b": {"type": "slurm", "pass_environment": ["JOB_LISTED", "PATH"]},
    }
    field = Field(tmp_path, "a")
    async with field.open("a", ["a"], **settings):
        (warning,) = [text for text in field.lines if "pass_environment" in text]
    assert "`executors.a.pass_environment` selects JOB_WITHHELD, " in warning
    assert "`resources.worker_environment`" in warning


@pytest.mark.parametrize(
    ("key", "message"),
    [
        ("Team.executors", "lowercase letters"),
        ("team.executor", "did you mean `executors`"),
        ("team.environment.A=B", "expected a variable name"),
        ("team.worker_user", "`resources.worker_user` to be set"),
    ],
)
def test_invalid_settings_are_rejected(key, message):
    with pytest.raises(InvalidConfig, match=message):
        load(flags={f"namespaces.{key}": "x"})


def test_only_verified_blobs_enter_the_store_and_removed_ones_are_swept(tmp_path):
    store, own = BlobDirectory(tmp_path / "files"), BlobDirectory(tmp_path / "files-1")
    blobs, (good, bad) = UserBlobs(store, own.directory), (own.put([data]).sha256 for data in (b"a", b"b"))
    (own.directory / bad).rename(own.directory / ("0" * 64))
    with pytest.raises(StoreCorrupt):
        blobs.collect([good, "0" * 64])
    blobs.sweep(0)
    assert len(own.hashes()) == 2
    blobs.sweep(time.time() + 10)
    assert store.hashes() == own.hashes() == [good]
    store.remove([good], time.time() + 10)
    blobs.sweep(time.time() + 10)
    assert own.hashes() == []


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_the_directories_of_an_earlier_user_are_converted(tmp_path):
    (run := tmp_path / "logs/run").mkdir(parents=True)
    (run / "a.log").touch()
    (run / "link").symlink_to(tmp_path)
    os.chown(run.parent, 61001, 61001)
    prepare_data_directory(tmp_path, [user := describe_user("61002", None)])
    assert run.stat().st_mode & 0o777 == 0o700
    grant_directory(bytes(run), user)
    assert [path.stat().st_uid for path in (tmp_path, run.parent, run, run / "a.log")] == [0, 0, 61002, 61002]


def test_file_triggers_do_not_see_the_files_of_runs(tmp_path):
    for name in ("files", "files-7", "logs", "inbox"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "x").touch()
    (tmp_path / "alias").symlink_to("files")
    visible = _without_run_data(list(find_files(f"{tmp_path}/*/x", "")), tmp_path)
    assert [file.path for file in visible] == [f"{tmp_path}/inbox/x"]


@pytest.mark.parametrize(
    ("settings", "key_mode", "expected"),
    [
        ("resources.worker_user = '61001'", 0o600, None),
        ("resources.roles = ['voter']", 0o600, None),
        ("", 0o600, "set `resources.worker_user`"),
        ("resources.worker_user = '0'", 0o600, "is root"),
        ("resources.worker_user = '61001'", 0o644, "can read"),
        ("resources = { worker_user = '61001', worker_environment = ['*'] }", 0o600, "credentials"),
        ("resources.worker_user = '61001'\nnamespaces.a.environment.X = '1'", 0o600, "default and a share the user"),
        ("resources.worker_user = '61001'\nexecutors.hpc.type = 'slurm'", 0o600, "jobs as the member's user"),
    ],
)
def test_doctor_warns_about_an_unsafe_member(tmp_path, settings, key_mode, expected):
    with tempfile.TemporaryDirectory(dir="/tmp") as public:
        os.chmod(public, 0o755)
        (key := Path(public, "a.key")).touch()
        key.chmod(key_mode)
        (config := tmp_path / "graft.toml").touch(0o600)
        config.write_text(f"{settings}\nsecurity = {{ ca_file = '{key}', cert_file = '{key}', key_file = '{key}' }}")
        warnings = [text for text in check_isolation(tmp_path, [str(config)]) if "cannot reach" not in text]
    assert [expected in warning for warning in warnings] == ([True] if expected else [])


def test_doctor_checks_a_member_that_only_variables_configure(tmp_path, monkeypatch):
    monkeypatch.setenv("GRAFT_DATA", str(tmp_path))
    monkeypatch.setenv("GRAFT_RESOURCES__WORKER_USER", "0")
    assert "is root" in "".join(check_isolation(tmp_path, []))


def test_a_log_that_was_replaced_by_a_link_is_not_followed(tmp_path):
    logs, line = LogStore(tmp_path / "logs"), b"2026-01-01T00:00:00.000Z 1 out private\n"
    (target := tmp_path / "private").write_bytes(line)
    logs.file("run", "a").parent.mkdir(parents=True)
    logs.file("run", "a").symlink_to(target)
    with closing(logs.open_writer("run", "a", 1)) as writer:
        writer.note("from a job")
    assert target.read_bytes() == line
    assert (logs.read_block("run", "a", 0, 100), list(logs.read("run"))) == (b"", [])
