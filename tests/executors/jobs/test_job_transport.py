"""Attempts that travel through a directory store to a real job runner, and back."""

import itertools
import json
import os
import subprocess
import sys
import time

import pytest
import trio
from msgspec.structs import replace

from graft.executors import layout
from graft.executors.interface import JobRejected
from graft.executors.jobs import command, records
from graft.executors.jobs.run_files import CLOCK_LAG_NS
from graft.executors.jobs.session import session_directory
from graft.executors.jobs.stores import open_store
from graft.executors.jobs.transport import JobTransport, RunOrigin
from graft.plan import DeclaredSecret
from graft.plan.actions import PythonAction, RunAction
from graft.plan.spilled import decode_stored
from graft.storage.blobs import BlobDirectory
from graft.worker.files.file_clock import wait_for_file_clock
from graft.worker.logs.store import LogStore
from graft.worker.workspace import Workspace
from graft_dsl.compiler import compile_text
from tests.support.attempts import Bench, const, error, value
from tests.support.waiting import until

pytestmark = pytest.mark.slow

STEPS = """
import os, time
from pathlib import Path

def count(): return len(list(Path("raw").glob("*.csv")))
def pid(): return os.getpid()
def crash(code): os.kill(os.getpid(), code)
def hang(ctx):
    print(os.getpid())
    ctx.heartbeat("halfway")
    time.sleep(300)
def write(ctx):
    (ctx.scratch / "a.txt").write_text("passed")
    return [str(ctx.scratch / "a.txt"), "x" * 2_000_000]
def read(given): return Path(given[0]).read_text(), given[0].startswith(str(Path.cwd().parent))
def reveal(*, given=()):
    print(given := [secret.reveal() for secret in given])
    return [text[::-1] for text in (*given, os.environ.get("UNUSED", ""), os.environ.get("PASSED", ""))]
"""


class Harness:
    """A transport and a reusable runner, without an engine between them."""

    def __init__(self, root):
        self.root, self.base = root, root / "flow"
        self.base.mkdir()
        for name, text in {"steps.py": STEPS, "old.part": "old", ".env": "A=dotenv-secret"}.items():
            (self.base / name).write_text(text)
        wait_for_file_clock(since_ns := time.time_ns())
        self.workspace = Workspace(os.fsencode(root / "data/scratch/1"), since_ns=since_ns)
        self.store, self.logs = open_store(str(self.base / "store")), LogStore(root / "data/logs")
        self.blobs, self.bench = BlobDirectory(root / "data/files"), Bench(None, self.base, max_result_bytes=1 << 24)
        self.variables, self.keys = {}, (f"o-{number}" for number in itertools.count())
        self.origin = RunOrigin(str(self.base), compile_text('[nodes.a]\nrun = "true"').plan, self.variables)
        self.restart()
        argv, _ = command.reusable_command(command.runner_command(sys.executable, "", "", ""))
        self.runner = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)

    def restart(self, shared=False):
        options = {"shared_filesystem": shared, "pass_environment": ["PASS*"]}
        self.transport = JobTransport(self.store, "o", self.logs, self.blobs, **options)

    async def stage(self, action, fields=None, **node):
        assignment = self.bench.assign(RunAction(action) if isinstance(action, str) else action, **node)
        assignment = replace(assignment, workspace=self.workspace, may_spill=True, **fields or {})
        job, stage = self.transport.prepare(next(self.keys), assignment, self.origin)
        await stage()
        return job, assignment

    def send(self, job):
        line = {"arguments": command.reusable_command(job.command)[1], "variables": job.secrets}
        self.runner.stdin.write(json.dumps(line).encode() + b"\n")

    def execute(self, job):
        self.send(job)
        return int(self.runner.stdout.readline())

    async def collect(self, job, assignment):
        return await self.transport.collect(job.key, assignment, self.store.get(layout.outcome_name("o", job.key)))

    async def finish(self, job, assignment):
        assert self.execute(job) == 0
        return await self.collect(job, assignment)

    async def do(self, *arguments, **node):
        return await self.finish(*await self.stage(*arguments, **node))

    def log(self):
        return [line.text for line in self.logs.read("r1") if line.stream == "out"]


@pytest.fixture
def jobs(tmp_path):
    harness = Harness(tmp_path)
    with harness.runner:
        yield harness
        harness.runner.terminate()


def call(name, given=None, **arguments):
    return PythonAction(f"steps:{name}", ("dict", (("const", "given"), given)) if given else const(arguments))


@pytest.mark.release
async def test_files_pass_between_jobs_that_work_in_copies(jobs):
    value(await jobs.do("mkdir -p out empty; echo 'echo 1' > out/a~; chmod +x out/a~; ln -s out/a~ link; touch gone"))
    (jobs.base / "local").write_text("2")
    assert value(await jobs.do("rm gone && rmdir empty && ./link && cat local")).split() == ["1", "2"]
    assert {"gone", "empty", "link"} & set(os.listdir(jobs.base)) == {"link"}
    assert value(await jobs.do("test ! -e store && test ! -e .env && pwd")) == str(jobs.base)

    jobs.bench.values["a.out"] = decode_stored((await jobs.do(call("write"))).value)
    assert value(await jobs.do(call("read", ("var", "a.out")))) == ["passed", True]

    value(await jobs.do("touch earlier.part", path="earlier"))
    for index in "01":  # leftovers and the files of other items are not collected
        outcome = await jobs.do(f"echo {index} > {index}.part", path=f"m[{index}]", artifacts=("*.part",))
        files = json.loads(outcome.artifacts)
        assert [file["path"] for file in files] == [f"{index}.part", "earlier.part"]
        assert jobs.blobs.has(files[0]["sha256"])


@pytest.mark.release
async def test_lost_updates_are_errors_unless_the_directory_is_shared(jobs):
    first, second = [await jobs.stage("echo x >> count") for _ in range(2)]
    value(await jobs.finish(*first))
    assert "count conflicts" in error(await jobs.finish(*second)).title
    assert ".env conflicts" in error(await jobs.do("echo B=1 >> .env")).title
    assert "outside the run's directories" in error(await jobs.do("touch ../outside")).title
    jobs.restart(shared=None)
    jobs.transport.prepare(first[0].key, first[1], jobs.origin)
    value(await jobs.collect(*first))  # a job does not conflict with itself
    for staged in [await jobs.stage("echo x >> count") for _ in range(2)]:
        value(await jobs.finish(*staged))
    assert (jobs.base / "count").read_text() == "x\n" * 3


@pytest.mark.release
async def test_a_job_gets_only_its_secrets_and_the_store_gets_none(jobs):
    (jobs.root / "key").write_text("file-secret")
    jobs.variables.update(USED="used-secret", UNUSED="unused-secret", PASSED="passed-secret")
    jobs.bench.secrets |= {name: DeclaredSecret(name, "env", name.upper()) for name in ("used", "unused")}
    jobs.bench.secrets["key"] = DeclaredSecret("key", "file", "../key")
    params = jobs.bench.values["params"] = {"mine": "param-secret", "other": "other-secret"}
    given = ("list", ("var", "secrets.used"), ("var", "secrets.key"), ("attr", ("var", "params"), "mine"))
    job, assignment = await jobs.stage(call("reveal", given), {"hidden": frozenset(params.values())})
    seen = [text[::-1] for text in value(await jobs.finish(job, assignment))]
    assert seen == ["used-secret", "file-secret", "param-secret", "", "passed-secret"]
    assert jobs.log() == ["['***', '***', '***']"]
    assert str(job.secrets).count("other-secret") == str(job.secrets).count("unused") == 0
    assert [name for name in jobs.store.names("") if b"-secret" in jobs.store.get(name)] == []
    del jobs.variables["PASSED"]
    assert "-secret" not in value(await jobs.do("env | tr A-Z a-z | sed s/used/x/"))


async def test_a_copy_omits_credentials_and_rejects_patterns_that_miss_files(jobs):
    (jobs.base / "raw").mkdir()
    settings = '[executors.k]\nkubeconfig = "cluster"\naddress = "file:address"\ncontext = "a-secret"'
    files = dict.fromkeys(("raw/a.csv", "cluster", "address", "variables", "../b.tsv"), "a-secret")
    for name, text in (files | {".graftignore": "raw/", "graft.toml": settings}).items():
        (jobs.base / name).write_text(text)
    jobs.variables["GRAFT_ENV_FILE"] = "variables"
    wait_for_file_clock(time.time_ns() + CLOCK_LAG_NS)
    for action in ("cat raw/*.csv | wc -l", "find raw", "echo ../*.tsv", call("count")):
        with pytest.raises(JobRejected, match="is not copied to jobs"):
            await jobs.stage(action)
    await jobs.stage("ls *.part; echo $((2 * 3))")
    assert [name for name in jobs.store.names("") if b"-secret" in jobs.store.get(name)] == []


def test_only_abandoned_directories_are_removed(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    code = f"from {session_directory.__module__} import *\nwith session_directory(): os.kill(os.getpid(), 9)"
    subprocess.run([sys.executable, "-c", code], env={"TMPDIR": str(tmp_path)}, check=False)
    assert len(os.listdir(tmp_path)) == 1
    with session_directory() as first, session_directory() as second:
        assert set(tmp_path.iterdir()) == {first, second}
    assert not os.listdir(tmp_path)


@pytest.mark.release
async def test_a_job_runs_once_and_its_inputs_are_swept(jobs):
    job, assignment = await jobs.stage(call("pid"))
    await jobs.transport.sweep()
    pid = value(await jobs.finish(job, assignment))
    assert jobs.execute(job) == layout.DUPLICATE_EXIT_CODE
    assert value(await jobs.do(call("pid"))) == pid
    jobs.store.remove(jobs.store.names(""))
    assert jobs.execute(job) == command.NO_REQUEST
    assert (await jobs.do(call("pid"), {"run_id": "r2"})).status == "lost"
    assert value(await jobs.do(call("pid"), {"run_id": "r2"})) != pid
    jobs.store.remove(jobs.store.names("o"))
    await jobs.transport.sweep()
    assert os.listdir(jobs.store.url) == []


@pytest.mark.release
async def test_the_runner_survives_crashes_and_timeouts(jobs):
    assert error(await jobs.do(call("crash", code=14))).type == "signal.SIGALRM"
    assert error(await jobs.do("exit 137")).type == "exit.137"
    staged = await jobs.stage(call("crash", code=9))
    assert (jobs.execute(staged[0]), await jobs.collect(*staged)) == (137, None)
    pid = value(await jobs.do(call("pid")))
    assert (await jobs.do(call("hang"), timeout_ms=200)).status == "timed_out"
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


@pytest.mark.release
async def test_logs_are_followed_without_duplicates_until_sigterm(jobs):
    job, assignment = await jobs.stage(call("hang"), heartbeat_ms=300_000)
    jobs.send(job)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(jobs.transport.run)
        await until(lambda: jobs.log() and getattr(jobs.transport.progress(job.key), "text", "") == "halfway")
        nursery.cancel_scope.cancel()
    jobs.restart()
    jobs.transport.prepare(job.key, assignment, jobs.origin)
    jobs.runner.terminate()
    assert (jobs.runner.wait(), await jobs.collect(job, assignment)) == (143, None)
    (pid,) = jobs.log()
    with pytest.raises(ProcessLookupError):
        os.kill(int(pid), 0)


async def test_invalid_reports_fail_the_step(jobs):
    job, assignment = await jobs.stage("true")
    success = records.Outcome("succeeded", b"1")
    (jobs.base / "link").symlink_to(jobs.root)
    changes = (records.Change(os.fsencode(jobs.base / name), None, records.DIRECTORY) for name in ("../x", "link/x"))
    reports = ["text", records.Report(replace(success, value=b"{")), *(records.Report(success, [c]) for c in changes)]
    for report in reports:
        outcome = await jobs.transport.collect(job.key, assignment, records.encode(report))
        assert error(outcome).type == "executor.failed"
    assert not (jobs.root / "x").exists()


async def test_a_job_without_a_temporary_directory_fails_instead_of_being_lost(jobs):
    job, assignment = await jobs.stage("true")
    python, option, bootstrap, *arguments = job.command
    read_only = "import tempfile; tempfile._candidate_tempdir_list = list\n"  # root could write to any real one
    await trio.run_process([python, option, read_only + bootstrap, *arguments])
    outcome = await jobs.collect(job, assignment)
    assert (outcome.status, outcome.error.type) == ("failed", "executor.rejected")
    assert "no writable temporary directory" in outcome.error.title


def test_a_runner_obeys_sigterm_while_it_imports_graft(tmp_path):
    (tmp_path / "graft").mkdir()
    (tmp_path / "graft/__init__.py").write_text("import os; os.kill(os.getpid(), 15)")
    as_pid_1 = ["/bin/sh", "-c", 'trap "" TERM; exec "$@"', "-"]  # PID 1 drops a signal that has no handler
    runner = command.runner_command(sys.executable, str(tmp_path), "o", "o-1")
    assert subprocess.run([*as_pid_1, *runner], env={"PYTHONPATH": str(tmp_path)}, check=False).returncode == 143


def test_a_wrong_installation_is_explained(tmp_path):
    def explain(*options):
        python, *arguments = command.runner_command(sys.executable, str(tmp_path / "unmounted"), "o", "o-1")
        process = subprocess.run([python, *options, *arguments], env={"PYTHONPATH": str(tmp_path)}, check=False)
        return command.explain_exit(process.returncode)

    assert "cannot use the job store" in explain()
    assert "cannot import Graft" in explain("-S")
    (tmp_path / "graft").mkdir()
    (tmp_path / "graft/version.py").write_text("__version__ = '0'")
    assert "another version" in explain("-S")
