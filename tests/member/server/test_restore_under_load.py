"""A busy three-member cluster is backed up, continues, and is then restored from that backup."""

import shutil
from collections import Counter

import pytest

from graft.member.server.restore import restore
from graft_dsl import compile_text
from tests.member.server.harness import Field
from tests.support.waiting import until

ORDER = """
params.stop = { type = "int" }
[nodes.charge]
for_each = [0, 1, 2]
max_parallel = 1
effect = "once"
run = 'echo "$ID" >> ledger; until test $WAIT != 0 -o -e open; do sleep 0.1; done'
env = { ID = "${ run.id }/charge[${ item }]", WAIT = "${ params.stop - item }" }
check.run = 'grep -qxF "$ID" ledger'
check_delay = "0s"
"""
SAGA = """
params.code = { type = "int" }
nodes.gate = { needs = ["reserve"], run = "until test -e open; do sleep 0.1; done" }
nodes.finish = { needs = ["ship"], run = "exit $CODE", env = { CODE = "${ params.code }" } }
nodes.ship = { needs = ["gate"], effect = "once", run = "echo $GRAFT_RUN_ID/ship >> ledger" }
[nodes.reserve]
effect = "once"
run = "echo $GRAFT_RUN_ID/reserve >> ledger"
undo.run = "echo $GRAFT_RUN_ID/reserve.undo >> ledger"
"""
TICK = """
schedules = [{ every = "1s", catch_up = "all", overlap = "queue" }]
nodes.tick = { effect = "once", run = "echo $GRAFT_RUN_ID/tick >> ledger" }
"""
OUTCOMES = {"order-0": "succeeded", "order-1": "succeeded", "kept": "succeeded", "undone": "cancelled"}


async def follow_the_guide(client, effects, old_runs, decided):
    """Decide the inbox's items from the ledger, runs before their steps. Return whether the old runs have finished."""
    for item in sorted(await client.inbox(), key=lambda item: item.kind != "paused"):
        subject = f"{item.run_id}/{item.path}"
        if item.kind == "paused":
            await (client.cancel if f"{item.run_id}/reserve.undo" in effects() else client.unpause)(item.run_id)
        elif item.kind == "doubt":
            await client.resolve(item.run_id, item.path, "did" if subject in effects() else "did_not")
        else:
            await client.resume_firings()
        decided.add((item.kind, subject))
    return not any(run.ended_at is None for run in await client.list() if run.run_id in old_runs)


@pytest.mark.release
@pytest.mark.parametrize("is_current", [False, pytest.param(True, marks=pytest.mark.release)])
async def test_no_effect_repeats_unless_the_backup_is_assumed_to_be_current(tmp_path, is_current):
    field, code, decided = Field(tmp_path, "abc"), tmp_path / "code", set()
    code.mkdir()
    (code / "ledger").touch()
    order, saga, tick = (
        compile_text(f"graft = 1\nname = '{name}'\n{text}", base=code)
        for name, text in (("order", ORDER), ("saga", SAGA), ("tick", TICK))
    )

    def effects():
        return (code / "ledger").read_text().split()

    def repeated():
        return {effect.rpartition("/")[2] for effect, count in Counter(effects()).items() if count > 1}

    async def wait_for_new_ticks():
        latest = max((effect for effect in effects() if effect.endswith("/tick")), default="")
        await until(lambda: sum(effect.endswith("/tick") and effect > latest for effect in effects()) >= 2)

    async with field.together("abc"), field.client() as client:
        await client.set_schedules(tick.plan, tick.schedules, base=code)
        for number, saga_id in enumerate(("kept", "undone")):
            await client.start(order.plan, {"stop": number}, base=code, run_id=f"order-{number}")
            await client.start(saga.plan, {"code": number}, base=code, run_id=saga_id)
        await until(lambda: {"order-0/charge[0]", "order-1/charge[1]"} <= set(effects()))
        for saga_id in ("kept", "undone"):
            await until(lambda saga_id=saga_id: is_reserved(client, saga_id))
        with open(tmp_path / "backup", "wb") as file:  # noqa: ASYNC230 - a test
            await client.backup(file)
        (code / "open").touch()
        for run_id in OUTCOMES:
            await client.wait(run_id)
        await wait_for_new_ticks()

    for name in "abc":
        shutil.rmtree(tmp_path / name)
    restore(tmp_path / "backup", tmp_path / "b", is_current=is_current)
    async with field.together("abc") as members, field.client() as client:
        await until(lambda: all(member.has_joined for member in members.values()))
        if not is_current:
            for run_id in ("order-0", "order-1"):  # their checks need no operator
                assert (await client.wait(run_id)).status == "succeeded"
            assert repeated() == set()
            inboxes = [await pauses_on(field, name) for name in "abc"]
            assert inboxes == [{("paused", "kept"), ("paused", "undone"), ("schedule", "tick")}] * 3
        old_runs = {run.run_id for run in await client.list()}
        await until(lambda: follow_the_guide(client, effects, old_runs, decided))
        await wait_for_new_ticks()
        outcomes = {run_id: (await client.summary(run_id)).status for run_id in OUTCOMES}

    if is_current:
        assert repeated() >= {"charge[2]", "ship", "reserve.undo", "tick"}
    else:
        assert (repeated(), outcomes) == ({"reserve.undo"}, OUTCOMES)  # cancelling repeats an undo, which is not `once`
        assert ("doubt", "kept/ship") in decided


async def is_reserved(client, run_id):
    return (await client.get(run_id)).counts.get("succeeded")


async def pauses_on(field, name):
    async with field.client(name) as client:
        return {(item.kind, item.run_id or item.path) for item in await client.inbox() if item.kind != "doubt"}
