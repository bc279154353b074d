"""Runs of one version share hosts and a read-only copy of their code."""

import os
from textwrap import dedent

import pytest

from graft.dispatch import run_directories
from graft.worker.hosts import pool, process, spares
from graft_dsl import compile_file
from tests.member.server.harness import Field
from tests.support.waiting import until

pytestmark = pytest.mark.slow

TASKS = """
import contextlib, functools, io, os, queue, subprocess, sys, threading, time
from pathlib import Path

CALLS = []

def meet(count, ctx):
    (ctx.scratch / "who").write_text(ctx.run_id)
    CALLS.append(ctx.run_id)
    while len(CALLS) < count:
        time.sleep(0.02)
    return [os.getpid(), Path("data").read_text(), (ctx.scratch / "who").read_text()]

def write(name):
    Path(name).write_text("changed")

def read(name):
    return Path(name).read_text()

def change_state(how, ctx):
    if how == "chdir":
        with contextlib.chdir(ctx.scratch):
            return how
    if how == "set":
        os.environ.update(TOKEN="mine")
    if how == "unset":
        del os.environ["PATH"]
    if how == "import":
        import sets_variable
        return os.environ.get("MODE")
    if how == "dotenv":
        import dotenv
        dotenv.load_dotenv(stream=io.StringIO("TENANT=mine"))
    if how == "umask":
        os.umask(0)
    if how == "redirect":
        with contextlib.redirect_stdout(io.StringIO()):
            return how
    os.chdir(".")
    return how

def variable(name):
    return os.environ.get(name)

def start_printer():
    def run():
        while True:
            print(lines.get(), file=sys.stderr, flush=True)
            lines.task_done()
    lines = queue.Queue()
    threading.Thread(target=run, daemon=True).start()
    return lines

PRINTERS = {"module": start_printer()}

def log_in(token, ctx):
    if "step" not in PRINTERS:
        PRINTERS["step"] = start_printer()
    meet(2, ctx)
    for lines in PRINTERS.values():
        lines.put(f"{ctx.run_id} has {token}")
        lines.join()
    meet(4, ctx)

def echo(word, ctx):
    meet(2, ctx)
    subprocess.run(f"echo {word}; echo {word} >&2", shell=True)
    assert os.waitstatus_to_exitcode(os.system(f"echo {word}; exit 3")) == 3
    os.waitpid(os.posix_spawnp("echo", ["echo", word], os.environ), 0)
    meet(4, ctx)

def crash_unless(is_healthy, directory):
    Path(directory, f"{is_healthy}-{os.getpid()}").touch()
    while not is_healthy:
        if len(list(Path(directory).glob("True-*"))) >= min(3, len(list(Path(directory).glob("False-*")))):
            os.kill(os.getpid(), 9)
        time.sleep(0.02)
    while not Path(directory, "open").exists():
        time.sleep(0.02)
    return "healthy"

def crash_once(name):
    if not os.path.exists(name):
        Path(name).touch()
        os.kill(os.getpid(), 9)
"""
MEET = """
    params.count = { type = "int", default = 1 }
    nodes.a = { python = "shared_tasks:meet", with.count = "${ params.count }" }
    outputs.o = "${ a.out }"
"""


@pytest.fixture
def flow(tmp_path):
    directory = tmp_path / "flow"
    directory.mkdir()
    (directory / "shared_tasks.py").write_text(TASKS)
    (directory / "data").write_text("one")
    return directory


@pytest.fixture
async def client(tmp_path):
    field, settings = Field(tmp_path, "a"), {"engine.lease": "60s", "security.secrets_key": "k" * 32}
    async with field.open("a", ["a"], **settings), field.client() as client:
        yield client


def shared_plan(flow, text):
    (flow / "flow.toml").write_text('graft = 1\nname = "shared"\nhosts = "shared"\n' + dedent(text))
    return compile_file(flow / "flow.toml").plan


async def output(client, run_id):
    view = await client.wait(run_id)
    assert view.status == "succeeded", view.error
    return view.outputs["o"]


@pytest.fixture
def short_idleness(monkeypatch):
    monkeypatch.setattr(run_directories, "SHARED_IDLE_SECONDS", 0.3)
    return lambda: monkeypatch.setattr(pool, "IDLE_SECONDS", 0)


async def test_runs_of_a_version_share_one_host_until_it_is_idle(short_idleness, client, flow, tmp_path):
    plan = shared_plan(flow, MEET)
    runs = [await client.start(plan, {"count": 4}, bundle=flow, run_id=who) for who in ("ada", "bob", "eve")]
    (flow / "data").write_text("two")
    other_pid, data, _ = await output(client, await client.start(plan, bundle=flow))
    assert data == "two"
    (flow / "data").write_text("one")
    assert len(list(tmp_path.glob("a/bundles/*/*/data"))) <= 2
    pid, *_ = await output(client, await client.start(plan, bundle=flow))
    assert [await output(client, who) for who in runs] == [[pid, "one", who] for who in runs]
    assert pid != other_pid
    short_idleness()
    await until(lambda: not os.path.exists(f"/proc/{pid}") and not os.listdir(tmp_path / "a/bundles"))
    assert (await output(client, await client.start(plan, bundle=flow)))[1] == "one"


@pytest.mark.release
async def test_spare_hosts_serve_only_their_own_kind_and_end_with_their_member(flow, tmp_path, monkeypatch):
    started = {True: [], False: []}
    start_host = process.start_host

    async def record(supervisor, launch, *, is_spare=False):
        started[is_spare].append(host := await start_host(supervisor, launch, is_spare=is_spare))
        return host

    async def run_new_version(step):
        """Return the run, and the number of hosts that it had to wait for."""
        cold = len(started[False])
        plan = shared_plan(flow, f'nodes.a = {{ {step} }}\noutputs.o = "${{ a.out }}"')
        return await client.wait(await client.start(plan, bundle=flow)), len(started[False]) - cold

    def living_spares():
        return [host for host in started[True] if not host.process.finished.is_set() and not host.ready.is_set()]

    monkeypatch.setattr(process, "start_host", record)
    monkeypatch.setattr(spares, "REFILL_SECONDS", 0)
    field = Field(tmp_path, "a")
    async with field.open("a", ["a"], **{"engine.lease": "60s"}), field.client() as client:
        await client.wait(await client.start(shared_plan(flow, "nodes.a.value = 1")))
        assert not started[True]
        await run_new_version('python = "shared_tasks:read", with.name = "data"')
        await until(lambda: len(living_spares()) == 2)

        view, cold_starts = await run_new_version('python = "shared_tasks:write", with.name = "data"')
        assert (cold_starts, view.steps[0].error.type) == (0, "python.PermissionError")

        await until(lambda: len(started[True]) == 3)
        monkeypatch.setenv("LANGUAGE", "other")
        view, cold_starts = await run_new_version('python = "shared_tasks:variable", with.name = "LANGUAGE"')
        assert (cold_starts, view.outputs) == (1, {"o": "other"})
        await until(lambda: len(started[True]) == 5)
        assert len(living_spares()) == 2
    assert all(host.process.finished.is_set() for host in started[True])


@pytest.mark.release
async def test_writing_to_the_code_directory_fails_and_names_the_alternatives(client, flow, tmp_path):
    steps = {
        "create": 'python = "shared_tasks:write", with.name = "new"',
        "change": 'python = "shared_tasks:write", with.name = "data"',
        "isolated": 'python = "shared_tasks:write", with.name = "new", executor = "process"',
        "command": 'run = "LC_ALL=C touch new"',
        "declared": 'run = "true", artifacts = ["*.png"]',
    }
    for name, step in steps.items():
        view = await client.wait(await client.start(shared_plan(flow, f"nodes.{name} = {{ {step} }}"), bundle=flow))
        (error,) = (step.error for step in view.steps)
        assert error.detail.count('hosts = "shared"') == 1, error
        assert f"{tmp_path}/a/scratch/" in error.detail
    assert {path.read_text() for path in tmp_path.glob("a/bundles/*/*/data")} == {"one"}
    assert {path.name for path in tmp_path.glob("a/bundles/*/*/*")} == {"data", "flow.toml", "shared_tasks.py"}


@pytest.mark.release
async def test_scratch_files_cached_results_retries_and_hooks_work_on_shared_hosts(client, flow, tmp_path):
    text = f"""
        nodes.read = {{ python = "shared_tasks:read", with.name = "data", cache = "1h" }}
        nodes.file = {{ run = 'cp data "$GRAFT_SCRATCH/x"', output = "file", output_path = "$GRAFT_SCRATCH/x" }}
        nodes.gate = {{ needs = ["read", "file"], run = 'cat {tmp_path}/fixed "$GRAFT_SCRATCH/x"' }}
        on.success.run = '! touch new && cp data {tmp_path}/hooked'
        outputs.o = "${{ [read.out, file.out.size, gate.out] }}"
    """
    plan = shared_plan(flow, text)
    run_id = await client.start(plan, bundle=flow)
    assert (await client.wait(run_id)).status == "failed"
    (tmp_path / "fixed").touch()
    await client.retry(run_id)
    assert await output(client, run_id) == ["one", 3, "one"]
    await until((tmp_path / "hooked").exists)
    assert await output(client, second := await client.start(plan, bundle=flow)) == ["one", 3, "one"]
    assert [step.node for step in (await client.get(second)).steps if "taken" in step.reason] == ["read"]
    assert len(os.listdir(tmp_path / "a/bundles")) == 1


@pytest.mark.release
async def test_a_crashed_shared_host_is_replaced(client, flow, tmp_path):
    plan = shared_plan(flow, f'nodes.a = {{ python = "shared_tasks:crash_once", with.name = "{tmp_path}/crashed" }}')
    assert (await client.wait(await client.start(plan, bundle=flow))).status == "succeeded"
    assert (tmp_path / "crashed").exists()


@pytest.mark.release
async def test_a_step_cannot_change_the_process_state_of_other_runs(client, flow):
    (flow / "sets_variable.py").write_text("import os\nos.environ['MODE'] = 'fast'")
    step = 'params.how.type = "string"\noutputs.o = "${ a.out }"\n[nodes.a]\npython = "shared_tasks:change_state"\n'
    plan = shared_plan(flow, step + 'with.how = "${ params.how }"')
    changes = {"chdir": "working directory", "set": "variable TOKEN", "unset": "variable PATH"}
    changes |= {"dotenv": "variable TENANT", "umask": "umask", "redirect": "`sys.stderr`"}
    for how, change in changes.items():
        (failed,) = (await client.wait(await client.start(plan, {"how": how}, bundle=flow))).steps
        assert f"{change}, because other runs use the same process" in f"{failed.error.title} {failed.error.detail}"
    for _ in range(2):  # the second run finds the module imported
        assert await output(client, await client.start(plan, {"how": "import"}, bundle=flow)) == "fast"
    plan = shared_plan(flow, step + 'with.how = "${ params.how }"\nexecutor = "process"')
    assert await output(client, await client.start(plan, {"how": "chdir"}, bundle=flow)) == "chdir"


async def test_the_output_of_a_subprocess_stays_with_its_run(client, flow):
    plan = shared_plan(flow, 'nodes.a = { python = "shared_tasks:echo", with.word = "${ run.id }" }')
    for run_id in [await client.start(plan, bundle=flow, run_id=who) for who in ("ada", "bob")]:
        assert (await client.wait(run_id)).status == "succeeded"
        assert [line.text async for line in client.logs(run_id)] == [run_id] * 4


async def test_a_thread_that_prints_for_all_runs_reveals_no_secret(capfd, client, flow):
    text = """
        params.token = { type = "string", secret = true }
        nodes.a = { python = "shared_tasks:log_in", with.token = "${ params.token }" }
    """
    plan, runs = shared_plan(flow, text), ("ada", "bob")
    for who in runs:
        await client.start(plan, {"token": f"pssst-{who}"}, bundle=flow, run_id=who)
    assert [(await client.wait(who)).status for who in runs] == ["succeeded"] * 2
    assert sorted([line.text for who in runs async for line in client.logs(who)]) == ["ada has ***", "bob has ***"]
    server_log = capfd.readouterr().err
    assert "ada has ***" in server_log
    assert "pssst" not in server_log


@pytest.mark.release
async def test_a_run_that_keeps_crashing_its_host_does_not_stop_the_others(client, flow, tmp_path):
    text = f"""
        params.is_healthy.type = "bool"
        nodes.a.python = "shared_tasks:crash_unless"
        nodes.a.with = {{ is_healthy = "${{ params.is_healthy }}", directory = "{tmp_path}" }}
        outputs.o = "${{ a.out }}"
    """
    plan = shared_plan(flow, text)
    healthy, culprit = [await client.start(plan, {"is_healthy": value}, bundle=flow) for value in (True, False)]
    assert "gave up" in (await client.wait(culprit)).waiting
    (tmp_path / "open").touch()
    assert await output(client, healthy) == "healthy"
    assert len(list(tmp_path.glob("True-*"))) == 3


@pytest.mark.release
async def test_an_upgraded_run_continues_and_is_undone_in_the_new_code_after_a_restart(flow, tmp_path):
    text = f"""
        nodes.before.python = "shared_tasks:meet"
        nodes.before.with.count = 1
        nodes.before.undo.run = 'cat data "$GRAFT_SCRATCH/who" > {tmp_path}/undone'
        nodes.go = {{ needs = ["before"], wait = "signal" }}
        nodes.after = {{ needs = ["go"], python = "shared_tasks:read", with.name = "data" }}
    """
    field = Field(tmp_path, "a")
    async with field.open("a", ["a"], **{"engine.lease": "60s"}), field.client() as client:
        await client.start(shared_plan(flow, text), bundle=flow, run_id="ada")

        async def is_waiting():
            return any(step.node == "go" for step in (await client.get("ada")).steps)

        await until(is_waiting)
        (flow / "data").write_text("two")
        plan = shared_plan(flow, text + """nodes.last = { needs = ["after"], run = "false" }""")
        await client.upgrade("ada", plan, (await client.send_bundle(plan, flow)).base)
    async with field.open("a", ["a"], **{"engine.lease": "60s"}), field.client() as client:
        await client.signal("ada", "go")
        assert (await client.wait("ada")).status == "failed"
        assert await client.output("ada", "after") == "two"
    assert (tmp_path / "undone").read_text() == "twoada"
