"""Ten releases, reloads and crashes under steady traffic. Run with `-s` to see the counts."""

from collections import Counter, defaultdict

import pytest
import trio

from tests.apps.acceptance.harness import check_result, eventually, open_engine, read, status_of
from tests.apps.acceptance.releases import EDITS, WITHDRAWN
from tests.apps.acceptance.rollout import Rollout

pytestmark = pytest.mark.release

CLIENTS = 3
CLOCK_SKEW_MS = 50  # The time of an event can be slightly behind the system clock.


async def inbox_of(engine, kind):
    return {item.run_id for item in await read(engine, "inbox") if item.kind == kind}


async def ship_and_roll_back(rollout):
    """Ship the unreplayable release, let it park a run and start another, and return to its predecessor."""
    engine = rollout.engine
    await rollout.order_and_wait("parked-for-a-while")
    await rollout.ship(WITHDRAWN)
    await rollout.confirm("parked-for-a-while")
    await rollout.order_and_wait("parked-for-good")

    async def is_parked():
        return "parked-for-a-while" in await inbox_of(engine, "unreplayable")

    async def is_rolled_back():
        (app,) = await read(engine, "apps")
        return app.current == f"r{WITHDRAWN - 1}" and await status_of(engine, "parked-for-a-while") == "succeeded"

    await eventually(is_parked)
    await rollout.ship(WITHDRAWN - 1)
    await eventually(is_rolled_back)
    await rollout.confirm("parked-for-good")


async def play_scenario(rollout):
    """Ship every release. Each starts a run that sleeps through the next three, or until the end."""
    leaders = []
    await rollout.order_and_wait("sleeper-first")
    for number in EDITS:
        await rollout.order_and_wait(f"sleeper-{number}")
        if number == WITHDRAWN:
            await ship_and_roll_back(rollout)
        elif number == 8:
            # This payment outlasts its worker's drain.
            with rollout.ledger.holding("drained", "before-payment"):
                await rollout.order("drained")
                await rollout.ledger.holder("drained")
                await rollout.ship(number)
        else:
            await rollout.ship(number)
        if number > 3:
            await rollout.confirm(f"sleeper-{number - 3}")
        if number in (2, 7):
            await rollout.kill_workers(f"killed-{number}")
        if number in (3, 9):
            leaders.append(await rollout.kill_leader(f"leaderless-{number}"))
        if number == 6:
            await rollout.reload_gunicorn()
    for sleeper in ("first", 8, 9, 10):
        await rollout.confirm(f"sleeper-{sleeper}")
    return leaders


async def wait_until_settled(rollout):
    """Wait until each run has finished or may stay in the inbox, and return the kind of each item there by run."""
    engine = rollout.engine
    unexplained = {}

    async def is_settled():
        inbox = {item.run_id: item.kind for item in await read(engine, "inbox")}
        unexplained.clear()
        for run in await read(engine, "live"):
            view = await read(engine, "get", run.run_id)
            if not (run.run_id in inbox and await may_stay(rollout, view, inbox[run.run_id])):
                unexplained[run.run_id] = (inbox.get(run.run_id), [(s.path, s.status, s.error) for s in view.steps])
                if run.run_id not in inbox:
                    break
        return not unexplained and [inbox]

    try:
        return (await eventually(is_settled))[0]
    except AssertionError:
        pytest.fail(f"these runs do not finish: {unexplained}")


async def may_stay(rollout, view, kind):
    """Return whether an unfinished run is one of the two exceptions, by evidence other than its inbox item."""
    run = view.run_id
    if kind == "unreplayable":
        return any(step.path.startswith("audit") for step in view.steps)
    if kind != "doubt" or rollout.ledger.find("payment", run=run):
        return False
    (step,) = [step for step in view.steps if step.path.startswith("charge") and step.status == "uncertain"]
    if executions := rollout.ledger.find("execution", run=run, call="charge", attempt=step.attempt):
        return executions[-1]["pid"] in rollout.killed
    # The worker was killed before the function could write to the ledger.
    events = await read(rollout.engine, "events", run)
    return any(f":{pid} of shop was lost" in event.reason for event in events for pid in rollout.killed)


def check_no_repeats(executions, events):
    """Check that no call started after its success was recorded, and return how many started again before that."""
    succeeded_at = {}
    starts = Counter()
    for event in events:
        if event.what == "running" and event.path not in succeeded_at:
            starts[event.path] += 1
        elif event.what == "succeeded":
            succeeded_at.setdefault(event.path, event.at)
    calls = defaultdict(list)
    for execution in executions:
        calls[execution["call"]].append(execution)
    counts = Counter()
    for attempts in calls.values():
        counts["executions"] += len(attempts)
        counts["executions that followed an interrupted one"] += len(attempts) - 1
        (step,) = {attempt["step"] for attempt in attempts}
        assert len(attempts) <= starts[step], attempts
        if step in succeeded_at:
            counts["recorded steps"] += 1
            assert all(attempt["at"] < succeeded_at[step] + CLOCK_SKEW_MS for attempt in attempts[1:]), attempts
    return counts


async def check_runs(rollout, inbox):
    """Check every run against the ledger, including those whose request was not acknowledged, and return counts."""
    ledger = rollout.ledger
    counts = Counter()
    async with rollout.engine.client() as client:
        stored = {run.run_id for run in await client.list(limit=len(rollout.orders) + 1)}
        assert rollout.acknowledged <= stored
        assert {entry["run"] for entry in ledger.find("execution")} <= stored
        for run in sorted(stored):
            view = await client.get(run)
            executions = ledger.find("execution", run=run)
            run_counts = check_no_repeats(executions, await client.events(run))
            counts += run_counts
            assert len(ledger.find("payment", run=run)) <= 1, run
            if run in inbox:
                counts[f"runs in the inbox as {inbox[run]}"] += 1
                continue
            assert view.status == "succeeded", (run, view.error)
            assert run_counts["recorded steps"] == len({execution["call"] for execution in executions}), run
            check_result(view, rollout.orders[run]["count"], ledger)
            counts["runs that succeeded"] += 1
            releases = [int(execution["release"].removeprefix("r")) for execution in executions]
            counts["runs that finished 3 or more releases later"] += max(releases) - min(releases) >= 3
    return counts


@pytest.mark.parametrize("kind", ["local", "cluster"])
async def test_ten_releases_under_traffic(kind, tmp_path, ledger, processes):
    async with open_engine(kind, tmp_path) as engine:
        rollout = Rollout(tmp_path, engine, ledger, processes)
        await rollout.start()
        async with trio.open_nursery() as nursery:
            for client in range(CLIENTS):
                nursery.start_soon(rollout.send_traffic, f"client-{client}")
            leaders = await play_scenario(rollout)
            rollout.is_open = False
        inbox = await wait_until_settled(rollout)
        counts = rollout.counts + await check_runs(rollout, inbox)

    counts["acknowledged runs"] = len(rollout.acknowledged)
    counts["payments"] = len(ledger.find("payment"))
    counts["workers killed"] = len(rollout.killed)
    print(f"\n{kind}: killed {leaders}", *(f"{count:6} {name}" for name, count in sorted(counts.items())), sep="\n")

    assert inbox["killed-2-before-payment"] == inbox["killed-7-before-payment"] == "doubt"
    assert inbox["parked-for-good"] == "unreplayable"
    assert counts["runs that finished 3 or more releases later"] >= 8
    assert len(ledger.find("execution", run="drained", call="charge")) > 1
    assert {entry["release"] for entry in ledger.find("execution")} == {f"r{number}" for number in (0, *EDITS)}
    assert [entry["call"] for entry in ledger.find("execution", run="sleeper-first")].count("screen") == 0
    assert ledger.find("execution", run="sleeper-first", call="thank")
    assert ledger.find("execution", run="sleeper-10", call="screen")
    assert kind == "cluster" or "daemon" in leaders[0]
