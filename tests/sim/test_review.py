"""The findings and tips about undos, cleanup, messages and the order of steps. Each fix that they recommend is run."""

from pathlib import Path
from textwrap import dedent, indent

import pytest
from attrs import evolve

from graft.sim.faults import Fault
from graft.sim.flow.advice_rules import review_advice
from graft.sim.flow.sweep import FlowSweep
from graft.sim.flow.task_faults import step_error
from graft.testing.simulation import TestedFlow
from tests.sim.real_flows import small_working_directory  # noqa: F401 - a fixture
from tests.support.matrices import release_except

TASKS = """\
import asyncio, sqlite3, time, uuid
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from pathlib import Path

import graft
from graft import flow, signal, sleep, task

def sql(script):
    with closing(sqlite3.connect("shop.db")) as db:
        db.executescript("create table if not exists seats(name unique, status);"
                         "create table if not exists audit(text unique);"
                         "create table if not exists charges(name unique, cents);"
                         "create table if not exists refunds(name unique, cents);" + script)

@task(effect="idempotent")
def claim(name: str = "a") -> None:
    sql(f"insert or ignore into seats values ('{name}', 'held')")

@task(effect="idempotent")
def release(name: str = "a") -> None:
    sql(f"delete from seats where name = '{name}'")

@task
def confirm() -> None:
    Path("confirmed").touch()

@task
def read() -> int:
    return int(Path("total").read_text()) if Path("total").exists() else 0

@task
def write(total: int) -> None:
    draft = Path(f"{uuid.uuid4()}.tmp")
    draft.write_text(str(total))
    draft.replace("total")

@task
def run_sql(script: str) -> None:
    sql(script)
"""
SHIELDED = "with graft.CancelScope(shield=True):"


@pytest.fixture(autouse=True)
def unconfined(monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")


def simulator_of(body, module="", *, sim=None, real=True, faults=()):
    source = f"{TASKS}\n{dedent(module)}\n@flow(sim={sim or {}})\nasync def main():\n{indent(dedent(body), '    ')}\n"
    Path("shop.py").write_text(source)
    simulator = TestedFlow.of("shop.py:main", 1, faults, None if real else "core", real=real).simulator
    simulator.close()
    return evolve(simulator, hash_seeds=None)  # They take six processes.


def review(simulator, *trials):
    """Return the findings and tips of some trials, by default those that a sweep aims at steps, as one text."""
    sweep = FlowSweep()
    sweep.add(simulator.baseline)
    chosen = [simulator.trial(0, frozenset(names.split(","))) for names in trials] or simulator.targeted_trials
    for trial in chosen:
        sweep.add(simulator.replay(trial))
    lines = [f"{rule}: {failure.finding.text}" for (rule, _), failure in sweep.findings.items()]
    tips = review_advice(simulator, sweep, lambda result: ",".join(result.struck))
    return "\n".join([*lines, *(f"tip {tip.rule}: {tip.message} [{tip.command}]" for tip in tips)])


def line_of(text):
    lines = Path("shop.py").read_text().splitlines()
    return f"shop.py:{max(number for number, line in enumerate(lines, 1) if text in line)}"


# Declared undos

HOLD = "insert into seats values ('a', 'held');"
AUDIT = "insert into audit values ('held a');"


def saga(do, undo, **options):
    body = f"await run_sql({do!r}).undo(run_sql, {undo!r})\nawait confirm()"
    return review(simulator_of(body, **options), "confirm:step_error")


@pytest.mark.parametrize(
    ("do", "undo", "expected"),
    release_except(
        [
            (HOLD, "delete from seats where name = 'b'", "not_undone: the undo of `run_sql` succeeded, but its effect"),
            (HOLD, "update seats set status = 'cancelled'", ""),
            (HOLD, "delete from seats", ""),
            ("insert into charges values ('a', 5)", "insert into refunds values ('a', 5)", ""),
            (HOLD + AUDIT, "delete from seats; insert into audit values ('released a')", ""),
            (HOLD + AUDIT, "delete from seats", "tip partial_undo: the undo of `run_sql` reverses only a part"),
            ("", "", ""),
        ],
        in_ci=[0],
    ),
)
def test_an_undo_must_reverse_its_step_or_add_a_record(do, undo, expected):
    result = saga(do, undo)
    assert result.startswith(expected)
    assert bool(result) == bool(expected)


@pytest.mark.release
def test_an_effect_may_be_allowed_to_stay():
    assert saga(HOLD, "", sim={"mock": {"run_sql": {"may_stay": True}}}) == ""


@pytest.mark.release
@pytest.mark.parametrize(("restored", "expected"), [("5", ""), ("0", "not_undone")])
def test_an_undo_restores_a_file_that_existed_before(restored, expected):
    Path("total").write_text("5")
    simulator = simulator_of(f"await write(0).undo(write, {restored})\nawait confirm()")
    assert review(simulator, "confirm:step_error").partition(":")[0] == expected


@pytest.mark.release
@pytest.mark.parametrize(("undone", "expected"), [("name", ""), ("'a'", "not_undone")])
def test_each_item_of_a_loop_has_its_own_undo(undone, expected):
    body = f"for name in 'abc':\n    await claim(name).undo(release, {undone})\nawait confirm()"
    assert review(simulator_of(body)).partition(":")[0] == expected


@pytest.mark.release
def test_an_undo_that_changes_a_fake_has_done_its_work():
    module = "RELEASED = []\n@task\ndef forget() -> None:\n    RELEASED.append(1)"
    assert review(simulator_of("await claim().undo(forget)\nawait confirm()", module), "confirm:step_error") == ""


@pytest.mark.release
def test_a_step_that_raises_after_its_effect_is_not_undone():
    module = "@task\ndef half() -> None:\n    Path('half').touch()\n    raise ValueError"
    simulator = simulator_of("try:\n    await read()\nexcept Exception:\n    await half().undo(confirm)", module)
    assert review(simulator, "read:step_error").startswith("tip skipped_undo: `half` raised after its effect")


@pytest.mark.release
def test_the_undo_of_a_flow_file_is_checked():
    Path("flow.toml").write_text(
        "[nodes.claim]\nrun = 'touch seat'\nundo = { run = 'rm -f sat' }\n[nodes.pay]\nneeds = ['claim']\nrun = 'true'"
    )
    simulator = TestedFlow.of("flow.toml", 1, (), None, real=True).simulator
    assert review(simulator, "pay:step_error").endswith("its effect remains: seat still exists")


# Cleanup

GUARD = """
class Guard:
    async def __aenter__(self):
        await claim()
    async def __aexit__(self, *error):
        await release()

@asynccontextmanager
async def guard():
    try:
        await claim()
        yield
    finally:
        await release()
"""


@pytest.mark.parametrize(
    ("body", "faults", "keyword"),
    [
        ("try:\n    await claim()\nfinally:\n    await release()", "release:cancel", "finally"),
        ("try:\n    await claim()\nfinally:\n    await asyncio.gather(release())", "release:cancel", "finally"),
        ("async with guard():\n    await confirm()", "release:cancel", "finally"),
        ("async with Guard():\n    await confirm()", "release:cancel", "__aexit__"),
        (
            "async with AsyncExitStack() as stack:\n    stack.push_async_callback(release)\n    await claim()",
            "release:cancel",
            "__aexit__",
        ),
        (
            "try:\n    await claim()\nexcept Exception:\n    await release()\n    raise",
            "claim:step_error,release:cancel",
            "except",
        ),
        (f"try:\n    await claim()\nfinally:\n    {SHIELDED}\n        await release()", "release:cancel", ""),
        ("try:\n    await claim()\nfinally:\n    await release()", "claim:cancel", ""),
        ("try:\n    await claim()\nfinally:\n    await release()", "release:cancel@end", ""),
        ("try:\n    await claim().undo(release, 'a')\nfinally:\n    await release()", "release:cancel", ""),
        ("try:\n    await read()\nexcept Exception:\n    await confirm()", "read:step_error,confirm:cancel", ""),
    ],
)
def test_cleanup_must_not_be_cancelled(body, faults, keyword):
    simulator = simulator_of(body, GUARD, real=False)
    result = simulator.replay(simulator.trial(0, frozenset(faults.split(","))))
    assert set(result.struck) == set(faults.split(","))
    expected = [f"the run's cancellation stopped the cleanup step `release` in `{keyword}`"] * bool(keyword)
    assert [finding.text for finding in result.findings] == expected


@pytest.mark.release
def test_a_sweep_cancels_the_cleanup_that_follows_a_failure():
    body = "try:\n    await claim()\n    await confirm()\nexcept BaseException:\n    await release()\n    raise"
    assert review(simulator_of(body)).startswith("cancelled_cleanup")


# Compensation on one path

FIXED = f"try:\n    await claim()\n    await sleep('1h')\nfinally:\n    {SHIELDED}\n        await release()"
FIXED_SAGA = f"""
try:
    await claim()
    await confirm()
except (Exception, asyncio.CancelledError):
    {SHIELDED}
        await release()
    raise
"""
REFUND = f"""
await run_sql("insert or ignore into charges values ('a', 5)", name="charge")
try:
    await confirm()
except Exception:
    {SHIELDED}
        await run_sql("insert or ignore into refunds values ('a', 5)", name="refund")
    raise
"""


def test_a_step_that_belongs_inside_the_try_is_found_without_real_code():
    simulator = simulator_of("await claim()\ntry:\n    await confirm()\nfinally:\n    await release()", real=False)
    assert review(simulator) == (
        "tip one_path: if `release` cleans up after `claim`, it does so on one path only: when it fails after its "
        "effect, the effect remains [claim:late_error]"
    )


def test_a_step_inside_the_try_gets_no_tip():
    assert review(simulator_of(FIXED, real=False)) == ""


@pytest.mark.parametrize(
    ("body", "expected"),
    release_except(
        [
            ("await claim()\nawait sleep('1h')\nawait release()", "the run is cancelled during"),
            (FIXED, ""),
            (FIXED_SAGA, ""),
            (FIXED_SAGA.replace("(Exception, asyncio.CancelledError)", "Exception"), "the run is cancelled during"),
            (f"{FIXED_SAGA}await write(1)", "`release` compensates `claim` on one path only: when `write`"),
            (REFUND, "`refund` seems to compensate `charge` on one path only: when it fails after its effect"),
            ("await claim()\nawait sleep('1h')\nawait run_sql(\"update seats set status = 'sold'\")", ""),
            ("await claim().undo(release, 'a')\nawait sleep('1h')\nawait release()", ""),
        ],
        in_ci=[0],
    ),
)
def test_an_effect_is_compensated_on_one_path_only(body, expected):
    result = review(simulator_of(body))
    assert expected in result
    assert all(line.startswith("tip one_path") for line in result.splitlines())
    assert bool(result) == bool(expected)


BOOKINGS = f"""
names = []
try:
    for name in "ab":
        {{}}
        {{}}
except BaseException:
    {SHIELDED}
        await run_sql("".join(f"delete from seats where name = '{{{{name}}}}';" for name in names))
    raise
"""
BOOKING = ("await claim(name)", "names.append(name)")
ROLLBACK = f"""
try:
    for outcome in await asyncio.gather(claim("a"), claim("b"), return_exceptions={{}}):
        if outcome is not None:
            raise outcome
except BaseException:
    {SHIELDED}
        await run_sql("delete from seats")
    raise
"""
BRANCH_SAGAS = f"""
async def book(name):
    try:
        await claim(name)
        await confirm()
    except BaseException:
        {SHIELDED}
            await release(name)
        raise
await asyncio.gather(book("a"), book("b"), return_exceptions=True)
"""


@pytest.mark.release
@pytest.mark.parametrize("fault", release_except(["claim-2:late_error", "claim-2:cancel@end"], in_ci=[0]))
def test_a_compensation_misses_the_step_that_did_not_return(fault):
    result = review(simulator_of(BOOKINGS.format(*BOOKING)), fault)
    assert result.startswith("tip one_path: `run_sql` compensates `claim` on one path only")
    assert result.endswith(f"still has ('b', 'held') [{fault}]")


@pytest.mark.release
def test_a_cleanup_overtakes_another_branch():
    # The retries let the other branch finish first, unless a trial slows it down.
    module = "from graft import Retry\nclaim = task(retry=Retry(3))(claim.function)"
    result = review(simulator_of(ROLLBACK.format(False), module, faults=["step_error", "task_crash"]))
    assert result.startswith("tip one_path: `run_sql` compensates `claim` on one path only")
    assert result.endswith("[claim:slow@cleanup,claim-2:step_error]")
    assert len(result.splitlines()) == 1


@pytest.mark.release
@pytest.mark.parametrize("body", [BOOKINGS.format(*reversed(BOOKING)), ROLLBACK.format(True), BRANCH_SAGAS])
def test_a_compensation_that_covers_every_started_step_gets_no_tip(body):
    assert review(simulator_of(body)) == ""


@pytest.mark.release
def test_an_idempotent_step_that_takes_effect_and_then_fails_for_good_is_safe_to_retry():
    simulator = simulator_of("await confirm()\nawait claim()")
    # The repeat of `confirm` is the reason to compare the run with others.
    lost_replies = [Fault("lost_reply", name=step, step=step, times=1) for step in ("confirm", "claim")]
    faults = (*lost_replies, step_error("claim"))
    result = simulator.replay(evolve(simulator.baseline.trial, faults=faults, only=None))
    assert result.status == "failed"
    assert len(result.struck) == len(faults)
    assert not result.findings


@pytest.mark.release
def test_invisible_effects_around_a_wait_may_leak():
    module = "@task(effect='idempotent')\ndef start() -> None: ...\n@task(effect='idempotent')\ndef stop() -> None: ..."
    simulator = simulator_of("await start()\nawait sleep('1h')\nawait stop()", module)
    assert "if `stop` releases what `start` acquires" in review(simulator, "sleep:cancel")


# Messages

RECEIVE = "request = await anext(graft.requests('add'))\n"


@pytest.mark.parametrize(
    ("body", "subject"),
    [
        (f"{RECEIVE}await confirm()", "the run succeeded"),
        (f"{RECEIVE}graft.restart()", "the flow restarted"),
        (f"{RECEIVE}await confirm()\nawait request.reply()", ""),
        (f"{RECEIVE}await request.reject('no')\ngraft.restart()", ""),
        (f"with graft.move_on_after(0.5):\n    {RECEIVE}await sleep('1m')", ""),
    ],
)
def test_a_received_request_must_be_answered(monkeypatch, body, subject):
    monkeypatch.setattr("graft.sim.flow.sweep.MAX_ROUNDS", 10)  # Every round of these endless flows is the same.
    findings = simulator_of(body, real=False).baseline.findings
    expected = f"{subject} without answering the request `add`, which it had received at {line_of('anext')}"
    assert [finding.text for finding in findings] == [expected] * bool(subject)


@pytest.mark.parametrize(("patience", "rules"), [("1s", []), ("1h", ["unanswered"])])
def test_a_request_whose_caller_gave_up_needs_no_answer(patience, rules):
    server = f"@flow\nasync def server():\n    {RECEIVE}    await sleep('1m')"
    body = f"""
        run = await graft.astart(server)
        with graft.move_on_after("{patience}"), suppress(graft.errors.RunConflict):
            await run.request("add")
        await run.result()
    """
    assert [finding.rule for finding in simulator_of(body, server, real=False).baseline.findings] == rules


COLLECT = "for _ in range(2):\n    await signal('item')\n"
DRAIN = """await graft.close_signal("item")
with suppress(TimeoutError):
    while True:
        await signal("item", timeout=0)
"""


@pytest.mark.release
@pytest.mark.parametrize(
    ("body", "expected"),
    release_except(
        [
            (f"{COLLECT}await confirm()", "tip unread_signal: a run succeeds without reading a signal `item`"),
            (f"{COLLECT}{DRAIN}await confirm()", ""),
            ("with graft.move_on_after(0.5):\n    await signal('item')\nawait sleep('1m')\nawait confirm()", ""),
        ],
        in_ci=[0],
    ),
)
def test_a_collector_leaves_a_late_signal_unread(body, expected):
    result = review(simulator_of(body, faults=["task_crash"]))
    assert result.startswith(expected)
    assert bool(result) == bool(expected)


# The order of steps

BRANCHES = """
lock = asyncio.Lock()
async def add(cents, delay):
    await asyncio.sleep(delay)
    {}
await asyncio.gather(add(1, 0), add(10, 1))
"""
HANDLERS = """
lock = asyncio.Lock()
async def add(request):
    {}
    await request.reply()
async with graft.open_nursery() as nursery:
    async for request in graft.requests("add", int):
        nursery.start_soon(add, request)
"""
INCREMENT = "@task\ndef increment(item: int) -> None:\n    write.function(read.function() + 1)"
STAMP = "@task\ndef stamp(cents: int) -> None:\n    Path(f'{cents}').write_text(f'{uuid.uuid4()} {time.time()}')"


@pytest.mark.release
@pytest.mark.parametrize(
    ("body", "module", "expected"),
    release_except(
        [
            (
                BRANCHES.format("await write(await read() + cents)"),
                "",
                "when `read` was slow to return, the run left '1' instead of '11' in total [read:slow@end]",
            ),
            (BRANCHES.format("async with lock: await write(await read() + cents)"), "", ""),
            (BRANCHES.format("await stamp(cents)"), STAMP, ""),
            (BRANCHES.format("await claim(str(cents))"), "", ""),
            (HANDLERS.format("await write(await read() + 1)"), "", "left '1' instead of '2' in total"),
            (HANDLERS.format("async with lock: await write(await read() + 1)"), "", ""),
            ("await increment.map([1, 2], max_parallel=1)", INCREMENT, ""),
        ],
        in_ci=[0],
    ),
)
def test_the_outcome_depends_on_the_order_of_steps(body, module, expected):
    result = review(simulator_of(body, module, faults=["task_crash"]))
    assert expected in result
    assert all(line.startswith("tip interleaving") for line in result.splitlines()), result
    assert bool(result) == bool(expected)


def test_a_harmless_race_does_not_hide_one_inside_tasks():
    module = """
    @task
    def reserve(name: str) -> None:
        sql("")
        with closing(sqlite3.connect("shop.db")) as db:
            [(taken,)] = db.execute("select count(*) from seats")
        if taken < 2:
            sql(f"insert or ignore into seats values ('{name}', 'held')")
    """
    simulator = simulator_of("await reserve.map(['ann', 'bob', 'cat'])", module, faults=["task_crash"])
    inside, between = review(simulator).splitlines()
    assert inside.startswith("race: ")
    assert "3 rows instead of 2" in inside
    assert between.startswith("tip interleaving: the outcome depends on how steps interleave")


SEATS = """
@task
def count() -> int:
    sql("")
    with closing(sqlite3.connect("shop.db")) as db:
        return db.execute("select count(*) from seats").fetchone()[0]

@task
def book_row(names: str) -> None:
    sql(f"insert into seats select value, '' from json_each('{json.dumps(list(names))}') "
        "where not exists (select 1 from seats)")
import json
"""
CHECK_THEN_CLAIM = """
async def book(name, delay):
    await asyncio.sleep(delay)
    if not await count():
        await claim(name)
await asyncio.gather(book("a", 0), book("b", 1))
"""
HEDGE = """
async def attempt(steps):
    for name in steps:
        await claim(name)
    nursery.cancel_scope.cancel()
async with graft.open_nursery() as nursery:
    nursery.start_soon(attempt, "a")
    nursery.start_soon(attempt, "bcd")
"""


@pytest.mark.release
@pytest.mark.parametrize(
    ("body", "rule"),
    [
        (CHECK_THEN_CLAIM, "race"),
        ("await book_row.map(['a', 'b'])", "tip interleaving"),
        ("await book_row.map(['a', 'bc'])", "tip interleaving"),
        (HEDGE, "tip interleaving"),
    ],
    ids=["between steps", "another winner", "a winner with more rows", "a cancelled loser"],
)
def test_a_race_is_a_finding_unless_it_only_picks_another_winner(body, rule):
    result = review(simulator_of(body, SEATS, faults=["task_crash"]))
    assert result.startswith(f"{rule}: "), result


@pytest.mark.release
def test_handlers_are_interleaved_although_the_last_signal_may_come_first():
    body = """
        async def add(request):
            await write(await read() + 1)
            await request.reply()
        async def serve():
            async for request in graft.requests("add", int):
                handlers.start_soon(add, request)
        async with graft.open_nursery() as handlers, graft.open_nursery() as server:
            server.start_soon(serve)
            await signal("done")
            server.cancel_scope.cancel()
    """
    assert review(simulator_of(body, faults=["task_crash"])).startswith("tip interleaving")


@pytest.mark.release
def test_a_sweep_lets_a_finally_overtake_a_branch():
    body = f"""
    try:
        await asyncio.gather(claim("a"), claim("b"))
    finally:
        {SHIELDED}
            await run_sql("delete from seats")
    """
    simulator = simulator_of(body)
    trials = [",".join(trial.names) for trial in simulator.targeted_trials]
    assert "tip one_path" in review(simulator, *(names for names in trials if "slow@cleanup" in names))
