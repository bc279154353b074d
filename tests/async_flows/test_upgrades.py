"""Behaviour 14: a run keeps its code until an upgrade, which first replays the history against the new code."""

import shutil
from textwrap import dedent, indent

import pytest
from attrs import evolve

from graft.api.operations import DRY_RUN, DRY_RUN_PASSED
from graft.api.starts import Start
from graft.engine.driver import activations, trials
from graft.errors import Denied, RunConflict
from graft.plan.calls import decode_activation
from graft.use_cases.flows.loading import compile_flow
from graft.use_cases.flows.pinning import pin_next_to_flow
from graft.usercode.loaded_modules import unload_directory
from graft.usercode.pinned_code import use_code
from tests.async_flows.sites import local, site, steady_clock  # noqa: F401

# ruff: noqa: F811

TASKS = """\
from pathlib import Path
from graft import task

class Declined(Exception):
    pass

def note(text):
    with open(Path(__file__).with_name("calls"), "a") as file:
        print(text, file=file)

@task
async def price(x):
    from rates.current import RATE
    note(f"price {x}")
    return RATE * x

@task
async def split(x):
    note(f"split {x}")
    return x / 0

@task
async def decline():
    raise Declined

@task
async def refund(x=None):
    note(f"refund {x}")
"""
FLOW = """\
import os
from graft import approval, flow, signal
from shop_tasks import *

{rest}
@flow
async def order({params}):
{body}
"""
WAITS = """
    first = await price(1)
    await signal("go")
    return first, await price(5)
"""
COMPILED = {}  # a plan does not depend on the body of an async flow


class Project:
    """A flow's directory, and the run `r` of it."""

    def __init__(self, directory):
        self.directory = directory
        (directory / "rates").mkdir(parents=True)
        self.write("rates/current.py", "RATE = 2")
        self.write("shop_tasks.py", TASKS)

    def write(self, name, text):
        (self.directory / name).write_text(text)

    def compile(self, body, rest="", params="", name="order"):
        self.write("shop.py", FLOW.format(body=indent(dedent(body), "    "), rest=dedent(rest), params=params))
        if (name, params) not in COMPILED:
            unload_directory(str(self.directory))  # the compiler is a fork of this process, which is also the worker
            use_code(b"")
            COMPILED[name, params] = compile_flow(f"{self.directory}/shop.py:{name}")
        compiled = evolve(COMPILED[name, params], base=self.directory)
        return compiled.plan, pin_next_to_flow(compiled, str(self.directory), pytest.fail)

    async def start(self, site, body, run_id="r", values=None, **options):
        plan, base = self.compile(body, **options)
        await site.runs.start_run(Start(plan, values or {}, base=base, run_id=run_id))

    async def upgrade(self, site, body, rest="", params="", name="order", **options):
        await site.cluster.settled()
        await site.runs.upgrade("r", *self.compile(body, rest, params, name), **options)

    @property
    def calls(self):
        return (self.directory / "calls").read_text().splitlines()


@pytest.fixture
def project(tmp_path):
    yield Project(tmp_path / "project")
    use_code(b"")
    unload_directory(str(tmp_path / "project"))


@pytest.mark.parametrize("change", ["edit", "delete"])
async def test_changing_the_source_does_not_affect_a_live_run(site, project, change):
    await project.start(site, 'await signal("go"); return await price(5)')
    await site.reach("go")
    if change == "edit":
        for name in ("shop.py", "shop_tasks.py", "rates/current.py"):
            project.write(name, "raise SystemExit")
    else:
        shutil.rmtree(project.directory / "rates")
        for name in ("shop.py", "shop_tasks.py"):
            (project.directory / name).unlink()
    use_code(b"")  # as in a new process
    await site.crash()
    await site.runs.signal("r", "go")
    assert (await site.result(), project.calls) == (10, ["price 5"])


PATCHED = """
    import graft
    first = await price(2 if graft.patched("early") else 1)
    await signal("go")
    late = graft.patched("late")
    await signal("end")
    return first, graft.patched("early"), late
"""


async def test_patches_let_an_upgrade_change_what_a_run_has_passed(local, project, monkeypatch):
    unpatched = []

    def note_trial(outcome):
        unpatched.append(decode_activation(outcome.adds).unpatched)

    monkeypatch.setattr(trials, "trial_error", note_trial)
    await project.start(local, WAITS)
    await local.reach("go")
    await project.upgrade(local, PATCHED)
    await local.runs.signal("r", "go")
    await local.reach("end")
    await project.upgrade(local, PATCHED + "    # edited")
    await local.runs.signal("r", "end")
    assert (await local.result(), unpatched) == ((2, False, True), [("early",), ("early",)])


async def test_a_file_is_stored_once_per_content(project):
    bases = [project.compile(body)[1] for body in ("return 1", "return 2", "return 1")]
    assert bases[0] == bases[2] != bases[1]
    assert len(list(project.directory.glob(".graft-tasks/source_*"))) == 4


async def test_a_missing_copy_is_replaced_only_by_an_unchanged_file(local, project):
    await project.start(local, WAITS)
    await local.reach("go")
    for copy in project.directory.glob(".graft-tasks/source_*"):
        copy.unlink()
    project.write("rates/current.py", "RATE = 3")
    use_code(b"")
    await local.runs.signal("r", "go")
    assert (
        "current.py has changed, and its copy is missing" in (await local.reach("flow", reason="gave up")).error.title
    )
    project.write("rates/current.py", "RATE = 2")
    await local.runs.retry("r")
    assert await local.result() == (2, 10)


async def test_a_coroutine_catches_its_own_classes_after_another_version_has_run(local, project):
    body = """
        await signal("go")
        try:
            await decline()
        except Declined:
            return VERSION
    """
    for version in "ab":
        await project.start(local, body.replace("VERSION", repr(version)), run_id=version)
        await local.reach("go", run_id=version)
    for version in "ab":
        await local.runs.signal(version, "go")
        assert await local.result(version) == version


@pytest.mark.release
async def test_pinned_code_does_not_fill_the_cache_of_an_edited_file(local, project):
    body = 'await signal("go"); return await price(5, cache="1d")'
    await project.start(local, body, run_id="old")
    await local.reach("go", run_id="old")
    project.write("rates/current.py", "RATE = 3")
    await local.runs.signal("old", "go")
    assert await local.result("old") == 10
    for run_id in ("new", "cached"):
        await project.start(local, body, run_id=run_id)
        await local.runs.signal(run_id, "go")
        assert await local.result(run_id) == 15
    assert project.calls == ["price 5"] * 2


async def test_an_upgrade_changes_the_future(site, project):
    await project.start(site, WAITS)
    await site.reach("go")
    project.write("rates/current.py", "RATE = 3")
    await project.upgrade(site, WAITS.replace("price(5)", "price(extra)"), params="extra: int = 7")
    await site.runs.signal("r", "go")
    assert (await site.result(), project.calls) == ((2, 21), ["price 1", "price 7"])


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (
            "price(1)",
            "price(2)",
            r"earlier, it called price\(x=1\) at shop.py:9; now, it calls price\(x=2\) at shop.py:9",
        ),
        ('await signal("go")', "await split(1)", r"it called go\(.*\) at shop.py:10; now, it calls split\(x=1\)"),
        ('await signal("go")', "return", "now, it has returned"),
        ("first =", "import missing; first =", "ModuleNotFoundError"),
    ],
)
async def test_an_upgrade_explains_a_conflict_with_the_past(site, project, old, new, message):
    await project.start(site, WAITS)
    await site.reach("go")
    with pytest.raises(RunConflict, match=message):
        await project.upgrade(site, WAITS.replace(old, new))
    await site.runs.signal("r", "go")
    assert (await site.result(), site.view().upgrades, project.calls) == ((2, 10), 0, ["price 1", "price 5"])


@pytest.mark.release
async def test_a_dry_run_checks_every_page_and_changes_nothing(local, project, monkeypatch):
    monkeypatch.setattr(activations, "MAX_BATCH", 3)
    body = 'values = [await price(n) for n in (1, 2, 3, 4)]; await signal("go"); return values'
    await project.start(local, body)
    await local.reach("go")
    with pytest.raises(RunConflict, match=r"price\(x=4\).*price\(x=9\)"):
        await project.upgrade(local, body.replace("4", "9"), data=DRY_RUN)
    with pytest.raises(RunConflict, match=DRY_RUN_PASSED) as passed:
        await project.upgrade(local, body.replace("return values", "return 0"), data=DRY_RUN)
    assert passed.value.code == "dry_run_passed"
    await local.runs.signal("r", "go")
    assert await local.result() == [2, 4, 6, 8]


async def test_a_bug_in_a_task_is_fixed_by_an_upgrade_but_not_by_a_retry(site, project):
    body = "return await split(await price(4))"
    await project.start(site, body)
    assert (await site.end()).error.type == "python.ZeroDivisionError"
    project.write("shop_tasks.py", TASKS.replace("x / 0", "x / 2"))
    await site.runs.retry("r")
    assert (await site.end()).error.type == "python.ZeroDivisionError"
    with pytest.raises(RunConflict, match=r"price\(x=4\).*price\(x=3\)"):
        await project.upgrade(site, body.replace("4", "3"))
    await project.upgrade(site, body)
    assert (await site.result(), project.calls) == (4, ["price 4", *["split 8"] * 3])


@pytest.mark.release
async def test_an_upgrade_may_replace_the_failed_call_and_those_that_were_undone(site, project):
    body = "await price(1); await price(2).undo(refund); await split(3)"
    await project.start(site, body)
    await site.end()
    with pytest.raises(RunConflict, match=r"price\(x=1\).*price\(x=6\)"):
        await project.upgrade(site, "return await price(6)")
    await project.upgrade(site, "await price(1); return await price(7)")
    assert await site.result() == 14
    assert [call for call in project.calls if call.startswith("price")] == ["price 1", "price 2", "price 7"]


async def test_a_bug_in_the_flow_is_fixed_by_an_upgrade(site, project):
    await project.start(site, 'return (await price(1))["total"]')
    assert (await site.end()).error.type == "python.TypeError"
    await project.upgrade(site, "return await price(await price(1))")
    assert (await site.result(), project.calls) == (4, ["price 1", "price 2"])


async def test_an_upgrade_continues_a_parked_run(site, project, monkeypatch):
    monkeypatch.setenv("AMOUNT", "1")
    await project.start(site, WAITS.replace("price(1)", "price(int(os.environ['AMOUNT']))"))
    await site.reach("go")
    monkeypatch.setenv("AMOUNT", "2")
    await site.crash()
    await site.runs.signal("r", "go")
    await site.reach("flow", reason="gave up")
    await project.upgrade(site, WAITS)
    assert await site.result() == (2, 10)


CHILD = f"@flow\nasync def child():\n{indent(dedent(WAITS), '    ')}\n@flow\ndef dag():\n    return child()\n"


@pytest.mark.release
@pytest.mark.parametrize(("name", "path"), [("order", "child"), ("dag", "child"), ("order", "dag/child")])
async def test_an_upgrade_replays_live_sub_flows(local, project, name, path):
    body = f"return await {path.partition('/')[0]}()"
    await project.start(local, body, rest=CHILD, name=name)
    await local.reach(f"{path}/go")
    with pytest.raises(RunConflict, match=rf"{path}/flow: .*price\(x=1\).*price\(x=2\)"):
        await project.upgrade(local, body, CHILD.replace("price(1)", "price(2)"), name=name)
    await project.upgrade(local, body, CHILD.replace("price(5)", "price(6)"), name=name)
    await local.runs.signal("r", "go")
    assert (list(await local.result()), project.calls) == ([2, 12], ["price 1", "price 6"])


@pytest.mark.release
@pytest.mark.parametrize("name", ["order", "dag"])
async def test_an_upgrade_reopens_a_failed_sub_flow(local, project, name):
    child = CHILD.replace('await signal("go")', "await split(1)")
    await project.start(local, "return await child()", rest=child, name=name)
    await local.end()
    with pytest.raises(RunConflict, match=r"child/flow: .*price\(x=1\).*price\(x=2\)"):
        await project.upgrade(local, "return await child()", child.replace("price(1)", "price(2)"), name=name)
    await project.upgrade(local, "return await child()", child.replace("await split(1)", ""), name=name)
    assert (list(await local.result()), project.calls) == ([2, 10], ["price 1", "split 1", "price 5"])


async def test_only_an_operator_who_may_approve_can_upgrade(local, project):
    body = 'await signal("go"); await approval("Pay?", name="pay", by=["name:ann"]); return 1'
    author, operator = frozenset({"author"}), frozenset({"operator"})
    await project.start(local, body)
    await local.reach("go")
    with pytest.raises(Denied, match="only an operator"):
        await project.upgrade(local, 'await signal("go")', by="bob", roles=author)
    await local.runs.signal("r", "go")
    await local.reach("pay")
    await local.runs.reject("r", "pay", by="ann", roles=author)
    await local.end()
    with pytest.raises(Denied, match="bob may not answer pay"):
        await project.upgrade(local, 'await signal("go")', by="bob", roles=operator)
    await project.upgrade(local, 'await signal("go"); return 2', by="ann", roles=operator)
    assert await local.result() == 2


KEYED = """
    @flow(concurrency={"limit": 1})
    async def keyed(x: int):
        await signal(f"go{x}")
        return await price(%d * x)
"""


async def test_calls_keep_their_key_and_their_turn_across_an_upgrade(local, project):
    body = "return await keyed.map([1, 2])"
    await project.start(local, body, rest=KEYED % 1)
    await local.reach("keyed/go1")
    await local.reach("keyed-2", "queued")
    await project.upgrade(local, body, rest=KEYED % 10)
    assert "held by keyed" in local.steps()["keyed-2"].reason
    for name in ("go2", "go1"):
        await local.runs.signal("r", name)
    assert await local.result() == [20, 40]
    assert project.calls == ["price 10", "price 20"]
