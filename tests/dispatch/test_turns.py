"""Local runs of one flow take turns, in real engines. For the commands, see `tests/cli/execution/test_turns.py`."""

import random
from contextlib import AsyncExitStack, suppress

import pytest

from graft.api.json_records import walk_steps
from graft.api.starts import Start
from graft.errors import RunConflict
from graft.member.embedded.engine import open_embedded
from graft.statuses import DIRECTORY_WAIT, FINAL
from graft.use_cases.flows.loading import compile_flow
from graft_dsl import compile_text
from tests.support.matrices import release_except
from tests.support.waiting import until

HEAD = 'name = "f"\nparams.v.type = "string"\n'
ENV = 'env.V = "${ params.v }"'
HOLD = "touch ../at-$V; until test -e ../go; do sleep 0.02; done"
MEET = "touch ../at-$V; until test -e ../at-a && test -e ../at-b; do sleep 0.02; done"
WRITE = "eval 'echo $V >' x.txt"  # No guard for declared files sees these.
READ = "eval cat x.txt '> ../got-$V'"


def node(name, command, *options, section="nodes"):
    return "\n".join([f"[{section}.{name}]", f'run = "{command}"', ENV, *options, ""])


@pytest.fixture
def project(tmp_path):
    (tmp_path / "project").mkdir()
    return tmp_path / "project"


async def start(engine, project, text, name):
    plan = compile_text(HEAD + text, filename="flow.toml", base=project).plan
    return await engine.start_run(Start(plan, {"v": name}, base=project, run_id=name))


def reasons(engine, run_id):
    return " ".join(step.reason for step in walk_steps(engine.run_view(run_id).steps))


def is_at_rest(run):
    return run.status in FINAL or run.waiting


async def finish(engine, *run_ids):
    await until(lambda: all(engine.summary(run_id).status in FINAL for run_id in run_ids))
    return [engine.summary(run_id).status for run_id in run_ids]


@pytest.mark.parametrize("shares_engine", [True, False])
async def test_the_later_run_waits_until_the_finally_of_the_first_has_run(project, shares_engine):
    text = node("write", f"{WRITE}; {HOLD}") + node("read", READ, section="finally")
    async with AsyncExitStack() as stack:
        first = second = await stack.enter_async_context(open_embedded(project, ephemeral=True))
        if not shares_engine:
            second = await stack.enter_async_context(open_embedded(project, ephemeral=True))
        await start(first, project, text, "a")
        await until((project / "../at-a").exists)
        await start(second, project, text, "b")
        await until(lambda: DIRECTORY_WAIT in reasons(second, "b") or (project / "../at-b").exists())
        assert "which run a uses first; to let runs overlap, set `take_turns = false`" in reasons(second, "b")
        (project / "../go").touch()
        assert await finish(first, "a") == await finish(second, "b") == ["succeeded"]
    assert [(project / f"../got-{name}").read_text() for name in "ab"] == ["a\n", "b\n"]


@pytest.mark.parametrize(
    "setting", ["take_turns = false", "concurrency.limit = 2", 'concurrency.key = "${ params.v }"']
)
async def test_a_flow_can_let_its_runs_meet(project, setting):
    async with open_embedded(project, ephemeral=True) as engine:
        for name in "ab":
            await start(engine, project, f"{setting}\n{node('meet', MEET)}", name)
        assert await finish(engine, "a", "b") == ["succeeded"] * 2


async def test_a_run_gives_up_its_turn_for_a_key_that_a_waiting_run_holds(project):
    """The key of a group stays with the run that has entered it."""
    text = node("first", HOLD, """when = '${ params.v == "a" }'""")
    text += '[nodes.group]\nneeds = ["first"]\njoin = "all_done"\nconcurrency.limit = 1\n'
    text += node("group.nodes.inner", "echo $V >> ../order")
    async with open_embedded(project, ephemeral=True) as engine:
        await start(engine, project, text, "a")
        await until((project / "../at-a").exists)
        await start(engine, project, text, "b")
        await until(lambda: DIRECTORY_WAIT in reasons(engine, "b"))
        (project / "../go").touch()
        assert await finish(engine, "a", "b") == ["succeeded"] * 2
    assert (project / "../order").read_text().split() == ["b", "a"]


ASYNC_FLOW = f"""
import graft

@graft.flow
async def f(v: str) -> None:
    if v == "a":
        await graft.shell("{HOLD}", env={{"V": v}})
    else:
        with graft.fail_after("1h"):
            await graft.shell("true")
"""


async def test_the_timeout_of_an_async_flow_excludes_the_wait(project, monkeypatch):
    monkeypatch.chdir(project)
    (project / "turn_flow.py").write_text(ASYNC_FLOW)
    compiled = compile_flow(str(project / "turn_flow.py"))
    async with open_embedded(project, ephemeral=True) as engine:
        await engine.start_run(Start(compiled.plan, {"v": "a"}, base=project, run_id="a"))
        await until((project / "../at-a").exists)
        await engine.start_run(Start(compiled.plan, {"v": "b"}, base=project, run_id="b"))
        await until(lambda: DIRECTORY_WAIT in reasons(engine, "b"))
        engine.host.skip_time(2 * 3_600_000)
        (project / "../go").touch()
        assert await finish(engine, "a", "b") == ["succeeded"] * 2


OBSTACLES = (
    "",
    "uses.one = 1",
    "concurrency.limit = 1",
    'concurrency.rate = "50/s"',
    "for_each = [1, 2]",
    "for_each = [1, 2]\nuses.one = 1",
)


@pytest.mark.parametrize("seed", release_except(range(40), in_ci={0, 1, 2, 3}))
async def test_generated_runs_neither_deadlock_nor_read_each_others_files(project, seed):
    """Runs compete for pools and keys, and some are paused or cancelled. Only a run that has had to wait may park."""
    rng = random.Random(seed)
    sleeps = seed % 4 == 3
    text = "resources.one.limit = 1\n" + node("write", WRITE, rng.choice(OBSTACLES))
    text += node("beside", "true", rng.choice(OBSTACLES))
    text += '[nodes.gap]\nsleep = "150ms"\n' if sleeps else node("gap", "true", rng.choice(OBSTACLES))
    text += 'needs = ["write"]\n' + node("read", READ, 'needs = ["gap"]', rng.choice(OBSTACLES))
    names = [f"r{number}" for number in range(4)]
    async with AsyncExitStack() as stack:
        engines = [await stack.enter_async_context(open_embedded(project, ephemeral=True)) for _ in range(2)]
        homes = {name: rng.choice(engines) for name in names}
        for name, engine in homes.items():
            await start(engine, project, text, name)
        *others, paused, cancelled = names
        with suppress(RunConflict):  # They may have finished.
            await homes[cancelled].cancel(cancelled)
            await homes[paused].pause(paused)
            await homes[paused].unpause(paused)
        await until(lambda: all(is_at_rest(engine.summary(name)) for name, engine in homes.items()))
        for name in (*others, paused):
            if homes[name].summary(name).status == "succeeded":
                assert (project / f"../got-{name}").read_text() == f"{name}\n"
            else:
                assert sleeps or name == paused, reasons(homes[name], name)
                assert "another run has overwritten x.txt, which write" in reasons(homes[name], name)
