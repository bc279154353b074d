"""`graft.patched`, `graft.info` and `graft.logger`. A flow reads its version from the probe, and a crash changes it."""

import asyncio
import logging
import random

import pytest

import graft
from graft import flow, signal, task
from graft.async_flows import api, reports
from graft.async_flows.execution import Execution
from graft.async_flows.replay.divergence import Diverged
from graft.engine.driver import activations
from graft.errors import UsageError
from graft.testing import play
from graft.worker.kinds import async_flows
from tests.async_flows.sites import eviction, local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import ShopError, echo, flaky, gated

# ruff: noqa: F811


def is_new(name="change"):
    """Stand for `graft.patched(name)` in the new code, and for no call at all in the old."""
    return probe.values.get("is_new", False) and graft.patched(name)


async def change_code(site, **values):
    await site.cluster.settled()
    probe.values.update({"is_new": True} | values)
    await site.crash()


@flow
async def asking_twice():
    first = await echo(is_new())
    await signal("go")
    answer = is_new()
    second = await graft.step("inline", lambda: answer)
    await signal("end")
    return first, second, is_new(), is_new("later")


@pytest.mark.parametrize(("starts_new", "history_version"), [(False, 0), (False, 1), (True, 1)])
async def test_a_history_has_one_answer(site, eviction, monkeypatch, starts_new, history_version):
    monkeypatch.setattr("graft.engine.calls.HISTORY_VERSION", history_version)
    monkeypatch.setattr(activations, "MAX_BATCH", 2)
    probe.values["is_new"] = starts_new
    await site.start(asking_twice)
    await site.reach("go")
    await change_code(site)
    await site.runs.signal("r", "go")
    await site.reach("end")
    await site.crash()
    await site.runs.signal("r", "end")
    assert await site.result() == (starts_new, starts_new, starts_new, True)


@flow
async def asking_less():
    if not probe.values.get("skips_first"):
        is_new()
    await signal("go")
    await signal("end")
    return is_new()


async def test_false_stays_false_for_code_that_first_asks_later(local):
    await local.start(asking_less)
    await local.reach("go")
    await change_code(local)
    await local.runs.signal("r", "go")
    await local.reach("end")
    await change_code(local, skips_first=True)
    await local.runs.signal("r", "end")
    assert await local.result() is False


@flow
async def cleaned_up():
    if probe.values.get("is_cleaned_up") or graft.patched("change"):
        await echo("new")
    await signal("go")
    return "done"


async def test_code_that_no_longer_asks_ignores_the_marker(local):
    await local.start(cleaned_up)
    await local.reach("go")
    await change_code(local, is_cleaned_up=True)
    await local.runs.signal("r", "go")
    assert (await local.result(), probe.calls) == ("done", ["new"])


@flow
async def restarting(answers: tuple[bool, ...] = ()):
    answers = (*answers, is_new())
    if len(answers) == 2:
        return answers
    await signal("go")
    graft.restart(answers=answers)


async def test_a_restart_clears_the_answer(local):
    await local.start(restarting)
    await local.reach("go")
    await change_code(local)
    await local.runs.signal("r", "go")
    assert await local.result() == (False, True)


@flow
async def fanning_out():
    label = "new" if is_new() else "old"
    return await gated.map([f"{label} {number}" for number in range(3)])


async def test_an_event_is_handled_once_some_of_its_calls_are_recorded(local, monkeypatch):
    activate = Execution.activate

    def record_one_call(execution, page):
        if page.length > 1 and not probe.values.get("is_new"):
            raise Diverged("the old code stops here")
        return activate(execution, page)

    monkeypatch.setattr(reports, "MAX_BATCH", 1)
    monkeypatch.setattr(Execution, "activate", record_one_call)
    await local.start(fanning_out)
    await local.reach("flow", reason="gave up")
    await change_code(local)
    await local.runs.retry("r")
    probe.open("old 0", "old 1", "old 2")
    assert await local.result() == ["old 0", "old 1", "old 2"]


# Retries


@flow
async def failing():
    before = is_new("before")
    try:
        await flaky("ship")
    finally:
        after = is_new("after")
        await echo("cleanup")
    return before, after


@pytest.mark.parametrize("starts_new", [False, True])
async def test_a_retry_keeps_the_answers_before_its_cut(local, eviction, starts_new):
    probe.values["is_new"] = starts_new
    await local.fail(failing)
    await change_code(local)
    probe.open("fixed")
    await local.runs.retry("r")
    assert await local.result() == (starts_new, True)


@flow
async def collecting():
    errors = []
    try:
        await flaky("ship")
    except ShopError as error:
        errors.append(error)
    await echo("new mail" if is_new() else "old mail")
    if errors:
        raise errors[0]


@pytest.mark.parametrize("mail", ["old mail", "new mail"])
async def test_a_retry_stays_on_the_branch_whose_steps_it_keeps(local, eviction, mail):
    probe.values["is_new"] = mail == "new mail"
    await local.fail(collecting)
    await change_code(local)
    probe.open("fixed")
    await local.runs.retry("r")
    await local.result()
    assert probe.calls == ["ship", mail, "ship"]


# Limits


@flow
async def asking(names: list):
    return [graft.patched(name) for name in names]


@pytest.mark.parametrize("name", ["", "two words", "x" * 65, 3])
async def test_an_invalid_name_is_refused(local, name):
    assert "is not a valid name for `graft.patched`" in (await local.fail(asking, names=[name])).title


async def test_the_number_of_names_is_limited(local):
    names = [f"change-{number}" for number in range(api.MAX_PATCHES + 1)]
    assert all(await local.run(asking, "within", names=names[:-1] * 2))
    assert "more than 200 names" in (await local.fail(asking, names=names)).title


@pytest.mark.parametrize("call", [graft.info, lambda: graft.patched("change")])
def test_it_is_refused_outside_a_flow(call):
    with pytest.raises(UsageError, match="outside an async flow"):
        call()


@task
def remember(value):
    return value


@flow
async def simulated():
    info = graft.info()
    first = await remember([graft.patched("change"), info.run_id, info.flow], timeout="1m")
    await graft.sleep("1h")
    return first[0], first[2], graft.patched("change")


def test_it_works_in_a_simulation():
    assert play(simulated, real=True).result() == (True, "simulated", True)


# Random programs


def make_program(rng, depth=0):
    """Return a list of statements: a step, a question, a pause for a signal, or concurrent blocks."""
    program = []
    for _ in range(rng.randint(2, 4)):
        kind = rng.choice(["step", "inline", "ask", "ask", "fork"] if depth else ["step", "ask", "fork", "pause"])
        if kind == "fork" and depth < 2:
            program.append([kind, [make_program(rng, depth + 1) for _ in range(2)]])
        elif kind != "fork":
            program.append([kind, rng.choice("abcd")])
    return program


@flow
async def interpreting(program: list):
    answers = []

    async def run(block, path):
        for index, (kind, operand) in enumerate(block):
            label = f"{path}.{index}"
            if kind == "ask":
                answers.append((operand, is_new(operand), label))
                if answers[-1][1]:
                    await echo(f"new {label}")
                elif index % 2:
                    await echo(f"old {label}")
            elif kind == "fork":
                await asyncio.gather(*(run(inner, f"{label}.{number}") for number, inner in enumerate(operand)))
            elif kind == "inline":
                await graft.step("inline", lambda label=label: probe.calls.append(label))
            elif kind == "pause":
                await signal("go")
            else:
                await echo(label)

    await run(program, "")
    return answers


@pytest.mark.parametrize(
    "seeds", [range(8), pytest.param(range(8, 48), marks=pytest.mark.release)], ids=["few", "many"]
)
async def test_random_programs_keep_their_answers_across_a_change(local, monkeypatch, seeds):
    seen = set()
    for seed in seeds:
        rng = random.Random(seed)
        run_id = f"seed-{seed}"
        program = [statement for _ in range(3) for statement in make_program(rng)]
        program = [statement for statement in program if statement[0] != "pause"]
        change_at = rng.randint(0, len(program))
        program.insert(change_at, ["pause", ""])
        monkeypatch.setattr(async_flows, "MAX_CACHED", rng.choice([0, 500]))
        monkeypatch.setattr(activations, "MAX_BATCH", rng.choice([5, 1000]))
        monkeypatch.setattr(reports, "MAX_BATCH", rng.choice([1, 1000]))
        probe.reset()
        await local.start(interpreting, run_id, program=program)
        await local.reach("go", run_id=run_id)
        await change_code(local)
        await local.runs.signal(run_id, "go")
        view = await local.result_despite_crashes(lambda rng=rng: rng.randint(6, 40), run_id)
        assert view.status == "succeeded", (seed, view.error)

        answers = await local.result(run_id)
        passed = {name for name, _, label in answers if int(label.split(".")[1]) < change_at}
        for name, answer, label in answers:
            assert answer == (name not in passed), (seed, label)
            assert (f"new {label}" in probe.calls) == answer, (seed, label)
            seen.add(answer)
    assert seen == {False, True}


# `graft.info` and `graft.logger`


@flow
async def describing():
    infos = [graft.info()]
    await asyncio.gather(echo(1), graft.sleep(1))
    graft.logger.warning("before", extra={"order": 7})
    infos.append(graft.info())
    await echo([info.history_length for info in infos])
    try:
        await signal("go")
    finally:
        graft.logger.warning("after")
    return [*infos, graft.info()]


async def test_info_is_the_same_on_replay_except_for_is_replaying(local):
    await local.start(describing)
    await local.reach("go")
    await local.crash()
    await local.runs.signal("r", "go")
    assert await local.result() == [
        graft.FlowInfo("r", "describing", "default", length, is_replaying)
        for length, is_replaying in [(0, True), (2, True), (4, False)]
    ]


async def test_the_logger_is_silent_on_replay_and_on_eviction(local, eviction, monkeypatch):
    records = []
    # A filter of the logger sees a record before a worker can discard it, as the handlers of an app do.
    monkeypatch.setattr(logging.getLogger("graft.flow"), "filters", [records.append])
    await local.start(describing)
    await local.reach("go")
    await local.crash()
    await local.runs.signal("r", "go")
    await local.result()
    graft.logger.warning("outside")
    assert [record.msg for record in records] == ["before", "after", "outside"]
    assert (records[0].order, records[0].funcName) == (7, "describing")
