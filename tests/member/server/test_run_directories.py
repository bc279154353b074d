"""Each bundled run has its own working directory on a member."""

import os
from contextlib import asynccontextmanager
from functools import partial
from textwrap import dedent

import pytest

from graft.dispatch import run_directories
from graft.use_cases.explanations.explanation import explain_step
from graft.worker.hosts import groups, pool
from graft_dsl import compile_file
from tests.member.server.harness import Field
from tests.support.waiting import until

HEAD = 'graft = 1\nname = "private"\nparams.who = { type = "string", default = "ada" }\n'
WRITE = """nodes.write = { run = 'printf $W | tee -a who >> "${GRAFT_SCRATCH:?}/who"', env.W = "${ params.who }" }\n"""
TASKS = """
import os, sys, time, trio
from pathlib import Path

def plain(meeting, count, ctx):
    Path(meeting, ctx.run_id).touch()
    while len(os.listdir(meeting)) < count:
        time.sleep(0.02)
    import lazy
    return [path.read_text() for path in (Path("who"), lazy.HERE / "who", ctx.scratch / "who")]

async def coroutine():
    return await trio.Path("who").read_text()

def read():
    return Path("who").read_text()

def tool(ctx):
    path = Path(__file__).with_name("tool")
    path.write_text("#!/bin/sh\\necho hi")
    path.chmod(0o755)
    return ctx.keep(path)
"""


@pytest.fixture
def flow(tmp_path):
    directory = tmp_path / "flow"
    directory.mkdir()
    (tmp_path / "meeting").mkdir()
    (directory / "private_tasks.py").write_text(TASKS)
    (directory / "lazy.py").write_text("import pathlib\nHERE = pathlib.Path(__file__).parent")
    return directory


@pytest.fixture
def member(tmp_path):
    field = Field(tmp_path, "a")

    @asynccontextmanager
    async def serve():
        async with field.open("a", ["a"], **{"engine.lease": "30s"}), field.client() as client:
            yield client

    return serve


def compile_flow(flow, text):
    (flow / "flow.toml").write_text(HEAD + WRITE + dedent(text))
    return compile_file(flow / "flow.toml")


def directories(tmp_path):
    return [*tmp_path.glob("a/bundles/*"), *tmp_path.glob("a/scratch/*")]


async def output(client, run_id):
    view = await client.wait(run_id)
    assert view.status == "succeeded", view.error
    return view.outputs["o"]


@pytest.mark.release
async def test_python_tasks_of_concurrent_runs_find_their_own_files(member, flow, tmp_path):
    text = f"""
        nodes.a.needs = ["write"]
        nodes.a.python = "private_tasks:plain"
        nodes.a.with = {{ meeting = "{tmp_path}/meeting", count = 2 }}
        nodes.b = {{ needs = ["a"], python = "private_tasks:coroutine" }}
        nodes.c = {{ needs = ["a"], python = "private_tasks:read", executor = "process" }}
        nodes.d = {{ needs = ["a"], python = "private_tasks:read", effect = "once" }}
        outputs.o = "${{ [a.out, b.out, c.out, d.out] }}"
    """
    plan = compile_flow(flow, text).plan
    async with member() as client:
        for names in (["ada", "bob"], ["eve"]):  # the last run reuses a host
            runs = {who: await client.start(plan, {"who": who}, bundle=flow) for who in names}
            for who, run_id in runs.items():
                assert await output(client, run_id) == [[who] * 3, who, who, who]
        await until(lambda: not directories(tmp_path))


async def test_files_survive_a_restart_and_a_retry_and_reach_a_hook(member, flow, tmp_path):
    text = f"""
        nodes.gate = {{ needs = ["write"], wait = "approval", ask = "Continue?" }}
        nodes.read = {{ needs = ["gate"], run = 'cat {tmp_path}/fixed who "$GRAFT_SCRATCH/who"' }}
        on.success.run = 'cp who {tmp_path}/hooked'
        outputs.o = "${{ read.out }}"
    """
    async with member() as client:
        run_id = await client.start(compile_flow(flow, text).plan, bundle=flow)
        await client.wait(run_id)
    (tmp_path / "a/bundles" / ("0f" * 32)).mkdir()  # as the previous release left it
    async with member() as client:
        await client.approve(run_id, "gate")
        assert (await client.wait(run_id)).status == "failed"
        (tmp_path / "fixed").touch()
        await client.retry(run_id)
        assert await output(client, run_id) == "adaada"
        await until(lambda: not directories(tmp_path))
    assert (tmp_path / "hooked").read_text() == "ada"


async def test_an_upgrade_brings_new_files_and_keeps_the_scratch_directory(member, flow, tmp_path, monkeypatch):
    monkeypatch.setattr(run_directories, "RETAINED_RUNS", 1)
    text = """
        nodes.read = { needs = ["write"], run = 'cat old "$GRAFT_SCRATCH/who"' }
        outputs.o = "${ read.out }"
    """
    async with member() as client:
        for run_id in ("first", "second"):
            await client.wait(await client.start(compile_flow(flow, text).plan, bundle=flow, run_id=run_id))
        await until(lambda: len(os.listdir(tmp_path / "a/bundles")) == 1)
        (flow / "new").write_text("new ")
        plan = compile_flow(flow, text.replace("old", "new")).plan
        await client.upgrade("first", plan, (await client.send_bundle(plan, flow)).base)
        assert await output(client, "first") == "new ada"


@pytest.mark.release
async def test_scheduled_runs_share_cached_results_and_ignore_bundled_leftovers(member, flow):
    (flow / "who-old").touch()
    text = """
        nodes.tool = { python = "private_tasks:tool", cache = "1h" }
        nodes.use = { run = '"$T"', env.T = "${ tool.out }", cache = "1h" }
        nodes.all = { needs = ["write"], run = "true", output = "files", output_path = "who*" }
        outputs.o = "${ [use.out, tool.out.path, len(all.out), all.out[0].size] }"
        schedules = [{ cron = "0 6 1 1 *" }]
    """
    compiled = compile_flow(flow, text)
    async with member() as client:
        sent = await client.send_bundle(compiled.plan, flow)
        await client.set_schedules(compiled.plan, compiled.schedules, base=sent.base)
        for _ in range(2):
            run_id = await client.trigger_schedule("private")
            assert await output(client, run_id) == ["hi", "tool", 1, 3]
        assert {step.node for step in (await client.get(run_id)).steps if "taken" in step.reason} == {"tool", "use"}
        assert {file.name: file.mode for file in await client.artifacts(run_id)}["tool"] == 0o755


@pytest.mark.release
async def test_a_module_that_can_be_imported_only_once_gets_a_new_host(member, flow):
    (flow / "single.py").write_text(f"{TASKS}\nassert not hasattr(sys, 'registered')\nsys.registered = True")
    plan = compile_flow(flow, 'nodes.a = { needs = ["write"], python = "single:read" }\noutputs.o = "${ a.out }"').plan
    async with member() as client:
        for who in ("ada", "bob"):
            assert await output(client, await client.start(plan, {"who": who}, bundle=flow)) == who


@pytest.mark.release
async def test_runs_wait_for_a_host_at_the_limit_and_can_be_cancelled(member, flow, tmp_path, monkeypatch):
    monkeypatch.setattr(groups, "BYTES_PER_HOST", 1 << 60)
    monkeypatch.setattr(pool, "QUEUED_SECONDS", 1e-9)
    text = f"""
        outputs.o = "${{ a.out[0] }}"
        [nodes.a]
        needs = ["write"]
        python = "private_tasks:plain"
        with = {{ meeting = "{tmp_path}/meeting", count = 2 }}
    """
    plan = compile_flow(flow, text).plan

    async def is_started(who):
        return any(step.node == "a" and step.status == "running" for step in (await client.get(who)).steps)

    async def advice(who):
        causes = (await explain_step(client, await client.get(who), "a")).causes
        return [cause.text for cause in causes if cause.code == "host"]

    async with member() as client:
        for who in ("ada", "bob", "eve"):
            await client.start(plan, {"who": who}, bundle=flow, run_id=who)
            await until(partial(is_started, who))
        assert 'hosts = "shared"' in (await until(partial(advice, "eve")))[0]
        await client.cancel("bob")
        assert (await client.wait("bob")).status == "cancelled"
        (tmp_path / "meeting/go").touch()
        assert [await output(client, who) for who in ("ada", "eve")] == ["ada", "eve"]
        assert (len(await advice("ada")), len(await advice("eve"))) == (0, 1)
    assert not (tmp_path / "meeting/bob").exists()


@pytest.mark.release
async def test_the_variables_that_a_flow_sets_on_import_do_not_reach_the_next_run_in_its_host(member, flow):
    (flow / "modes.py").write_text(
        "import os\nos.environ.setdefault('EARLY', open('mode').read())\n"
        "def read():\n    import late_mode\n    return [os.getpid(), os.environ['EARLY'], os.environ['LATE']]"
    )
    (flow / "late_mode.py").write_text("import os\nos.environ.setdefault('LATE', open('mode').read())")
    text = """
        nodes.first.python = "modes:read"
        nodes.second = { needs = ["first"], python = "modes:read" }
        outputs.o = "${ second.out }"
    """
    plan, results = compile_flow(flow, text).plan, []
    async with member() as client:
        for mode in ("old", "new"):
            (flow / "mode").write_text(mode)
            results.append(await output(client, await client.start(plan, bundle=flow)))
    pid = results[0][0]
    assert results == [[pid, "old", "old"], [pid, "new", "new"]]
