"""The ways to run an async flow, with real processes, and behaviours 14 and 17 in each."""

import importlib
import json
import os
import subprocess
import sys
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import NamedTuple

import pytest
import trio

import graft
from graft import flow, signal, task
from graft.client import Client
from graft.use_cases.flows.loading import compile_flow
from tests.member.server.harness import Field
from tests.sdk.test_notebooks import cell  # noqa: F401
from tests.support.forking import forked, graft_command
from tests.support.plugins import install_plugins
from tests.support.waiting import until
from tests.support.web_cluster import web_cluster
from tests.usercode.environments.test_commands import Project, header

# ruff: noqa: F811

TASKS = """\
import os
from decimal import Decimal
from pathlib import Path
from graft import task

@task
def price(x):
    return int(Path(__file__).with_name("rate.txt").read_text()) * x

@task
def split(x):
    return x / 0

@task
def where():
    return os.getcwd()

@task
def write(text):
    Path("note.txt").write_text(text)

class Opaque:
    pass

@task(pickle=True)
def opaque():
    return Opaque()
"""
FLOWS = """\
from graft import expression, flow, secret, shell, signal
from way_tasks import *

@flow
async def order(x: int = 1):
    first, before = await price(x), await where()
    await signal("go")
    directories = {before, await where(), await where(executor="process"), await shell("pwd -P")}
    return {"total": await split(await price(first)), "directories": sorted(directories)}

@flow(schedules=[{"cron": "@yearly"}])
async def quick(x: int = 1):
    return [await price(x), await where() == await shell("pwd -P")]

@flow(triggers=[{"flow": "quick", "params": {"x": expression("trigger.outputs.result[0]")}}])
async def follower(x: int):
    return await price(x)

@flow
async def notes():
    await write("written")
    return await shell("cat note.txt")

@flow
async def exact():
    return {(1, 2): Decimal("1.10"), "opaque": await opaque()}

@flow
async def cached():
    return await price(1, cache="1d")

@flow
async def placed(executor: str):
    return await where(executor=executor)

@flow
async def token():
    return await shell('test "$TOKEN" = confidential && echo same', env={"TOKEN": secret("token", file="token.txt")})

@flow
def dag(x: int = 1):
    return quick(x)
"""
OUTER = """\
graft = 1
[nodes.inner]
flow = "way_flows.py:quick"
with = { x = 3 }
[outputs]
result = "${ inner.out.result }"
"""


class Result(NamedTuple):
    code: int
    out: str
    err: str

    @property
    def value(self):
        assert self.code == 0, self.err
        return json.loads(self.out)["result"]


class Shell:
    """Commands that start in `home`, for the flows in `project`."""

    def __init__(self, root):
        self.project, self.home, self.options = root / "project", root / "home", ["--data", str(root / "data")]
        self.project.mkdir()
        self.home.mkdir()
        self.restore()

    def restore(self):
        files = {"way_tasks.py": TASKS, "way_flows.py": FLOWS, "outer.toml": OUTER, "rate.txt": "2"}
        for name, text in files.items():
            (self.project / name).write_text(text)

    def edit(self, name, old, new):
        (self.project / name).write_text((self.project / name).read_text().replace(old, new))

    def flow(self, name):
        return f"{self.project}/way_flows.py:{name}"

    def __call__(self, *arguments, cwd=None):
        options = [] if arguments[0] in ("check", "export") else self.options
        command = [*graft_command(), *arguments, *options]
        done = subprocess.run(
            command, cwd=cwd or self.home, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120
        )
        return Result(done.returncode, done.stdout, done.stderr)


@pytest.fixture
def sh(tmp_path):
    return Shell(tmp_path.resolve())


def repair(sh):
    """Fix the run `r`, which has failed in `split`, and return its result."""
    sh.restore()
    sh.edit("way_tasks.py", "x / 0", "x / 2")
    retried = sh("retry", "r", cwd=sh.project)
    assert retried.code == 1
    assert "graft upgrade r --to way_flows.py:order" in retried.err
    sh.edit("way_flows.py", "await price(x), await", "await price(x + 1), await")
    for flags in (["--plan"], []):
        refused = sh("upgrade", "r", "--to", sh.flow("order"), *flags)
        assert refused.code == 2
        assert "it called price(x=1) at way_flows.py:6; now, it calls price(x=2) at way_flows.py:6" in refused.err
    sh.edit("way_flows.py", "x + 1", "x")
    preview = sh("upgrade", "r", "--to", sh.flow("order"), "--plan")
    assert (preview.code, "replays its history: flow" in preview.err) == (0, True)
    return sh("upgrade", "r", "--to", sh.flow("order"), cwd=sh.project).value


@pytest.mark.slow
def test_a_local_run_keeps_its_code_and_its_directory_until_it_is_repaired(sh):
    assert sh("check", sh.flow("order")).code == 0
    assert not (sh.project / ".graft-tasks").exists()
    assert sh("run", sh.flow("order"), "--id", "r").code == 3
    for module in sh.project.glob("*.py"):
        module.unlink()
    failed = sh("signal", "r", "go", cwd=sh.project)
    assert (failed.code, "return x / 0" in failed.err) == (1, True)
    assert repair(sh) == {"total": 2, "directories": [str(sh.home)]}


@pytest.fixture
def cluster(tmp_path, sh):
    with web_cluster(tmp_path, settings={"engine.lease": "5s"}) as cluster:
        sh.options = ["--server", cluster.servers]
        yield cluster


@pytest.mark.release
def test_a_run_on_three_members_keeps_its_code_until_it_is_repaired(sh, cluster):
    assert sh("run", sh.flow("order"), "--id", "r", "--no-wait").code == 3
    for module in sh.project.iterdir():
        module.unlink() if module.is_file() else None
    cluster.kill(trio.run(cluster.leader))
    assert sh("signal", "r", "go").code in (0, 1)
    with pytest.raises(graft.RunFailed, match="ZeroDivisionError"):
        graft.get_run("r", server=cluster.servers).result()
    result = repair(sh)
    assert result["total"] == 2
    assert len({Path(directory).name for directory in result["directories"]}) == 1  # each member's copy of the bundle
    assert all(Path(directory).parent.name.startswith("shared-") for directory in result["directories"])


@pytest.mark.release
@pytest.mark.slow
def test_deployments_schedules_and_triggers_on_three_members(sh, cluster):
    for name in ("quick", "follower"):
        assert sh("deploy", sh.flow(name)).code == 0
    sh.edit("way_tasks.py", "* x", "* 0")
    run_id = sh("schedule", "trigger", "quick").out.strip()
    assert graft.get_run(run_id, server=cluster.servers).result() == [2, True]

    async def triggered():
        async with cluster.client() as client:
            firings = await until(lambda: firings_of(client))
            return (await client.wait(firings[0].run_id)).outputs

    async def firings_of(client):
        return (await client.deployment("follower")).triggers[0].firings

    assert trio.run(triggered) == {"result": 4}
    assert sh("run", sh.flow("quick"), "--no-bundle").value == [0, True]
    assert graft.run("quick", {"x": 5}, server=cluster.servers) == [10, True]


@pytest.mark.release
@pytest.mark.parametrize("flags", [[], ["--ephemeral"]])
def test_tasks_and_commands_share_the_callers_directory(sh, flags):
    assert sh("run", sh.flow("notes"), *flags).value == "written"
    assert (sh.home / "note.txt").exists()


@pytest.mark.release
def test_other_flows_call_an_async_one(sh):
    (sh.project / "exported.toml").write_text(sh("export", sh.flow("quick")).out)
    assert sh("run", str(sh.project / "exported.toml"), "--x", "4").value == [8, True]
    assert sh("run", str(sh.project / "outer.toml")).value == [6, True]
    assert sh("run", sh.flow("dag")).value == [2, True]


@pytest.mark.release
def test_a_local_schedule_and_a_local_deployment_keep_their_code(sh):
    assert sh("schedule", "add", sh.flow("quick")).code == 0
    assert sh("deploy", sh.flow("follower")).code == 0
    sh.edit("way_tasks.py", "* x", "* 0")
    assert sh("schedule", "trigger", "quick").value == [2, True]
    assert sh("run", "follower", "--x", "3").value == 6


@pytest.mark.release
@pytest.mark.parametrize(
    "executor", [pytest.param("process", marks=pytest.mark.slow), pytest.param("copies", marks=pytest.mark.release)]
)
def test_an_executor_runs_the_pinned_code(sh, executor):
    (sh.project / "graft.toml").write_text('[executors.copies]\ntype = "dask"\nshared_filesystem = false\n')
    sh.edit("way_tasks.py", "x / 0", "x / 2")
    assert sh("run", sh.flow("order"), "--id", "r", "--executor", executor).code == 3
    sh.edit("way_tasks.py", "x / 2", "x / 4")
    assert sh("signal", "r", "go").code == 0
    assert graft.get_run("r", data=sh.options[1]).result()["total"] == 2


@pytest.mark.release
def test_no_cache_applies_to_calls(sh):
    outputs = [sh("run", sh.flow("cached"), *flags).err for flags in ([], [], ["--no-cache"])]
    assert ["taken from" in output for output in outputs] == [False, True, False]


@pytest.mark.release
async def test_a_call_cannot_use_an_executor_that_its_namespace_may_not(sh, tmp_path, monkeypatch):
    for path in install_plugins(tmp_path / "site").split(os.pathsep):
        monkeypatch.syspath_prepend(path)
    settings = {
        "engine.lease": "120s",
        "executors.hpc": {"type": "detached"},
        "namespaces.team": {"executors": ["local"]},
        "resources.worker_user": str(os.geteuid()),
    }
    plan = compile_flow(sh.flow("placed")).plan
    async with (
        Field(tmp_path, "a").open("a", ["a"], **settings),
        Client(f"unix:{tmp_path}/a/socket", namespace="team") as client,
    ):
        views = [
            await client.wait(await client.start(plan, {"executor": name}, bundle=sh.project))
            for name in ("thread", "hpc")
        ]
    assert views[0].status == "succeeded"
    assert "the namespace team may not run steps on the executor `hpc`" in views[1].error.title


@pytest.mark.release
def test_a_run_and_its_upgrade_use_their_declared_environments(tmp_path):
    project = Project(tmp_path)
    code = "import graft, steps, tiny\n@graft.task\ndef work(): steps.record()\n@graft.flow\nasync def main():\n"
    project.write("flow.py", f"{header('tiny==1')}{code}    await work(); 1 / 0")
    project.graft("run flow.py --id r", 1)
    project.write("flow.py", f"{header('tiny==2')}{code}    await work(); await work()")
    project.graft("upgrade r --to flow.py")
    assert project.seen() == "12"


@pytest.mark.release
@pytest.mark.slow
def test_a_secret_file_is_relative_to_the_flow_but_never_read_from_a_bundle(sh):
    (sh.project / "token.txt").write_text("confidential")
    assert sh("run", sh.flow("token")).value == "same"
    assert sh("deploy", sh.flow("token")).code == 0
    assert "the secret token is in the relative path token.txt" in sh("run", "token").err


# The library


@pytest.fixture
def flows(sh, monkeypatch):
    monkeypatch.chdir(sh.home)
    monkeypatch.syspath_prepend(sh.project)
    yield importlib.import_module("way_flows")
    graft.shutdown()
    del sys.modules["way_flows"], sys.modules["way_tasks"]


@pytest.mark.release
def test_the_library_returns_exactly_what_the_function_returns(flows):
    results = [flows.exact(), graft.run(flows.exact, id="r"), graft.get_run("r").result()]
    results.append(trio.run(graft.arun, flows.exact))
    for result in results:
        assert (repr(result[1, 2]), type(result["opaque"])) == ("Decimal('1.10')", flows.Opaque)


@pytest.mark.release
def test_one_program_runs_two_versions_and_upgrades_by_a_retry(sh, flows, capfd):
    old = graft.start(flows.order)
    sh.edit("way_tasks.py", "x / 0", "x / 2")
    new = graft.start(flows.order)
    for run in (old, new):
        run.signal("go")
    assert new.result() == {"total": 2, "directories": [str(sh.home)]}
    with pytest.raises(graft.RunFailed, match="ZeroDivisionError"):
        old.result()
    graft.get_run(old.id).retry()
    assert f"graft upgrade {old.id} --to " in capfd.readouterr().err
    with pytest.raises(graft.RunFailed, match="ZeroDivisionError"):
        old.result()
    old.retry()
    assert old.result() == new.result()


@dataclass
class Quote:
    total: Decimal


class Declined(Exception):
    pass


@task
def quote(amount):
    if amount < 0:
        raise Declined(amount)
    return Quote(Decimal(amount))


@flow
async def in_a_test():
    try:
        await quote(-1)
    except Declined as error:
        return error.args, await quote(await signal("amount"))


@pytest.mark.release
def test_a_flow_of_a_test_module_travels_by_value(sh, monkeypatch):
    monkeypatch.chdir(sh.home)
    monkeypatch.setattr("graft.use_cases.flows.flow_objects.base_of", lambda _: sh.home)
    try:
        run = graft.start(in_a_test)
        run.signal("amount", 3)
        assert run.result() == ((-1,), Quote(Decimal(3)))
    finally:
        graft.shutdown()


@pytest.mark.release
def test_a_script_runs_its_own_flow(sh):
    script = sh.project / "script.py"
    script.write_text(f"{FLOWS}\nif __name__ == '__main__':\n    print(quick(4), dag())")
    done = subprocess.run(forked([sys.executable, script]), cwd=sh.home, capture_output=True, text=True, timeout=120)
    assert done.stdout == "[8, True] [2, True]\n", done.stderr


NOTEBOOK = """
import graft
from graft import flow, task
from dataclasses import dataclass
RATE = None
@dataclass
class Quote:
    total: int
class Declined(Exception): pass
@task
def load():
    with open("ran", "a") as file: print("load", file=file)
    return 5
@task
def price(count): return Quote(count * RATE)
@task
def decline(): raise Declined
@flow
async def child():
    try:
        await decline()
    except Declined:
        pass
    return await price(await load())
@flow
async def parent(): return await load(), await child()
"""


@pytest.mark.release
def test_a_notebook_fixes_a_failed_sub_flow(cell, tmp_path):
    assert cell(NOTEBOOK) == ""
    assert "TypeError" in cell("graft.run(parent, id='r')")
    assert cell("RATE = 2; (run := graft.get_run('r', parent)).retry(); run.result() == (5, Quote(10))") == "True"
    assert (tmp_path / "ran").read_text().split() == ["load", "load"]
    assert cell("await graft.arun(parent)") == "(5, Quote(total=10))"


SECRETIVE = """\
import asyncio
from pathlib import Path
from typing import Annotated
from graft import Param, flow, secret, shell, signal, task

@task
def length(token, ctx):
    print(text := token if isinstance(token, str) else token.reveal())
    (ctx.scratch / "length").write_text(str(len(text)))
    return ctx.keep(ctx.scratch / "length")

@task
def read(file: Path):
    return file.read_text()

@flow
async def main(key: Annotated[str, Param(secret=True)], leak: bool = False):
    if leak:
        await read(f"key={key}")
    files = await asyncio.gather(*(length(token) for token in (key, secret("TOKEN"))))
    tasks = {asyncio.create_task(shell(f"echo {name}")) for name in {"a", "b", "c", "d"}}
    done, _ = await asyncio.wait(tasks)
    await signal("go")
    echoed = await shell('printf %s "$T" | wc -c', env={"T": secret("TOKEN")})
    return [await read(file) for file in files], echoed, sorted(task.result() for task in done)
"""


@pytest.mark.release
def test_secrets_and_files_replay_under_another_hash_seed(sh, monkeypatch):
    (sh.home / "secretive.py").write_text(SECRETIVE)
    monkeypatch.setenv("TOKEN", "environment-secret")
    monkeypatch.setenv("PYTHONHASHSEED", "1")
    assert sh("run", "secretive.py", "--id", "r", "--key", "param-secret").code == 3
    monkeypatch.setenv("PYTHONHASHSEED", "2")
    assert sh("signal", "r", "go").value == [["12", "18"], "18", ["a", "b", "c", "d"]]
    refused = sh("run", "secretive.py", "--key", "param-secret", "--leak")
    assert (refused.code, "contains a secret" in refused.err) == (1, True)
    stored = b"".join(file.read_bytes() for file in sh.home.parent.rglob("*") if file.is_file())
    assert b"param-secret" not in stored
    assert b"environment-secret" not in stored


EXACT = """\
import decimal, shutil, sys
from contextvars import ContextVar
from datetime import date, timedelta
from decimal import Decimal
import graft
from graft import flow, task

decimal.getcontext().rounding = decimal.ROUND_HALF_UP
region = ContextVar("region")
region.set("eu")

def ambient():
    return str(Decimal("0.125").quantize(Decimal("0.01"))), region.get()

@task
def in_thread():
    found = ambient()
    decimal.getcontext().rounding = decimal.ROUND_DOWN
    return found

@task
async def in_loop():
    return ambient()

@flow
async def inner(table: dict = {2: [(1, 2)]}, wait=timedelta(1), price=Decimal(1)):
    return table, wait, price

@flow
async def main(order: dict, pairs: list, anything, price=Decimal(1), table: dict = {2: (3,)}):
    print(shutil.get_terminal_size(), sys.stdout.fileno())
    return order, pairs, anything, price, table, await inner(), {ambient(), await in_thread(), await in_loop()}

def check():
    given = {"price": Decimal("1.5"), 1: {date(2020, 1, 1)}}, [(1, 2)], (1, {2})
    expected = (*given, Decimal(2), {2: (3,)}, ({2: [(1, 2)]}, timedelta(1), Decimal(1)), {("0.13", "eu")})
    for target in (main, "exact.py:main"):
        result = graft.run(target, dict(zip(["order", "pairs", "anything"], given), price="2"))
        assert result == expected, result
"""


@pytest.mark.release
def test_params_defaults_and_the_context_of_an_import_are_as_in_plain_python(sh):
    (sh.home / "exact.py").write_text(EXACT)
    command = [sys.executable, "-c", "import exact; exact.check()"]
    done = subprocess.run(forked(command), cwd=sh.home, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
