"""Crash points after timeouts, and references that have the same messages and winners as the run that they judge."""

import pytest

from tests.sim.real_flows import small_working_directory  # noqa: F401 - a fixture
from tests.sim.test_review import review, simulator_of, unconfined  # noqa: F401 - a fixture

RELEASE = pytest.mark.release
EXPIRY = """
    @task(timeout="2h")
    def ask() -> None: ...

    @task
    def expire() -> None:
        if not Path("expired").exists():
            Path({!r}).touch()
            Path({!r}).touch()
"""
HANDLER = "try:\n    await {}\nexcept TimeoutError:\n    await expire()"
REMINDERS = """
    for _ in range(3):
        with suppress(TimeoutError):
            await signal("paid", timeout="1d")
            return
    await expire()
"""


@pytest.mark.parametrize("is_safe", [False, pytest.param(True, marks=RELEASE)])
@pytest.mark.parametrize(
    "body",
    [
        pytest.param(HANDLER.format("signal('paid', timeout='14d')"), id="signal"),
        pytest.param(HANDLER.format("asyncio.wait_for(confirm(), 60)"), id="timer", marks=RELEASE),
        pytest.param(HANDLER.format("ask()"), id="task", marks=RELEASE),
        pytest.param(REMINDERS, id="reminders", marks=RELEASE),
    ],
)
def test_a_task_that_follows_a_timeout_gets_crash_points(body, is_safe):
    simulator = simulator_of(body, EXPIRY.format(*sorted(["expired", "refunded"], reverse=is_safe)))
    (trial,) = (trial for trial in simulator.targeted_trials if "expire:crash@2" in trial.names)
    result = simulator.run_seed(trial.seed, trial.only)
    assert "expire" in result.coverage.retried
    assert [finding.key for finding in result.findings] == ([] if is_safe else [("not_idempotent", "expire")])
    # The seeds keep the trials that they had without these points.
    assert all(fault.step != "expire" for trial in simulator.task_trials for fault in trial.faults)


QUOTE = """
    @task
    async def quote(carrier: int) -> None:
        await asyncio.sleep([2, 0.5][carrier])
        with open(f"quote{{carrier}}", {!r}) as file:
            print("asked", file=file)
"""
RACE = """
    answered = []
    async def ask(carrier, delay):
        await asyncio.sleep(delay)
        await quote(carrier)
        answered.append(carrier)
    await asyncio.gather(ask(0, 0), ask(1, 2.5))
    await write(answered[0])
"""


@pytest.mark.release
@pytest.mark.parametrize("mode", ["w", pytest.param("a", marks=RELEASE)])
def test_either_winner_is_correct_but_a_repeated_effect_is_not(mode):
    result = simulator_of(RACE, QUOTE.format(mode)).run_seed(0, frozenset({"quote:crash@end"}))
    assert "quote" in result.coverage.retried
    assert ["2 lines instead of 1 in quote0" in finding.text for finding in result.findings] == [True] * (mode == "a")


INSERT = """
    @task
    def insert(number: int) -> None:
        sql(f"create table if not exists items(number {}); insert or ignore into items values ({{number}})")
"""
COLLECT = """
    await insert(0)
    done = asyncio.ensure_future(signal("done"))
    number = 0
    while not done.done():
        await signal("item")
        number += 1
        await insert(number)
"""


@RELEASE
@pytest.mark.parametrize("constraint", ["unique", ""])
def test_a_retry_is_judged_against_the_same_messages(constraint):
    simulator = simulator_of(COLLECT, INSERT.format(constraint))
    results = [simulator.run_seed(seed, frozenset({"insert:crash@end"})) for seed in range(8)]
    assert len({len(result.course.prompted) for result in results}) > 1
    for result in results:
        assert "insert" in result.coverage.retried
        assert bool(result.findings) == (not constraint)
        assert not result.coverage.gaps


@RELEASE
def test_a_retry_that_makes_the_flow_skip_a_wait_is_still_blamed():
    module = """
        @task
        def is_new() -> bool:
            existed = Path("seen").exists()
            Path("seen").touch()
            return not existed
    """
    simulator = simulator_of("if await is_new():\n    await signal('paid')\n    await confirm()", module)
    assert "`is_new` is not safe to retry" in review(simulator, "is_new:crash@end")
