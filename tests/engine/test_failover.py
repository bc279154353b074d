"""After a forced failover, no `once` step of a known run starts until it is found not to have run."""

import pytest

from graft.engine import StartAttempt, suspects
from graft.engine.commands import ClearRun, ForceFailover, RegisterPlan, ResumeFirings, StartRun
from graft.engine.failover import NOT_SUSPECT
from graft.plan import Concurrency, ForEach, Node, Retry, encode
from graft.plan.actions import PythonAction
from graft.plan.deployment import decode_schedule
from graft.statuses import MAY_BE_UNDONE, NOT_UNDONE
from tests.engine import test_deployments
from tests.engine.test_answers import approval, put, signal
from tests.engine.test_hooks import with_hooks
from tests.engine.test_jobs import job, started
from tests.engine.test_uncertainty import CHECK, once, resolve, status
from tests.engine.test_undo import back, finish, names, out, undone
from tests.support.engines import EngineHarness, flow, task

HOURLY = decode_schedule(test_deployments.HOURLY)
ITEMS = ("const", [])


def fail_over(driven):
    driven.attempts.clear()
    applied = driven.apply(ForceFailover(**driven.stamp()))
    assert not any(isinstance(effect, StartAttempt) for effect in applied.effects)
    driven.reload()
    driven.register("standby")


def uncertain(driven):
    state = driven.engine.state
    return [state.node_of(step).name for _, step in sorted(state.steps.items()) if step.status == "uncertain"]


def test_running_and_later_steps_are_uncertain(driven):
    driven.start(flow(once("a"), task("b", needs=("a",)), once("c", needs=("b",))))
    fail_over(driven)
    assert (uncertain(driven), names(driven)) == (["a"], [])
    resolve(driven, "a", had_effect=False)
    finish(driven, "a", "b")
    assert (uncertain(driven), names(driven)) == (["c"], [])
    resolve(driven, "c", had_effect=True)
    assert driven.ended == {"r": "succeeded"}
    driven.start(flow(once("new")), "new")
    assert names(driven) == ["new"]


def test_tokens_exceed_those_of_lost_attempts_and_generations(driven):
    driven.start(flow(task("a"), task("b", needs=("a",))))
    fail_over(driven)
    for name in "ab":
        assert driven.attempts[out(driven, name)].token > 1_000_000 << 32
        finish(driven, name)


def test_queued_stranded_backing_off_and_parked_steps(driven):
    driven.configure(total=1)
    retried, parked = once("a", retry=Retry(attempts=2)), once("b", retry=Retry(attempts=1, then="pause"))
    driven.start(flow(retried, parked, once("c"), once("d"), once("e", runs_on=(("gpu", "*"),))))
    for name in "ab":
        driven.settle(out(driven, name), "failed")
    fail_over(driven)
    driven.timers(3_600_000)
    driven.retry()
    assert (uncertain(driven), names(driven)) == (list("abcde"), [])


@pytest.mark.parametrize(
    "plan", [flow(once("a"), concurrency=Concurrency()), flow(once("a", concurrency=Concurrency()))]
)
def test_waiters_for_a_concurrency_key(driven, plan):
    driven.start(plan)
    driven.start(plan, "second")
    fail_over(driven)
    resolve(driven, "a", had_effect=True)
    assert (uncertain(driven), names(driven)) == (["a"], [])
    driven.resolve(driven.key("a", run=2), False)
    finish(driven, "a")
    assert driven.ended == {"r": "succeeded", "second": "succeeded"}


def test_checks_do_not_wait_for_the_old_members(driven):
    driven.register(origin="1:tag")
    driven.start(flow(once("a", check=CHECK), once("b", needs=("a",), check=CHECK)))
    driven.down()
    fail_over(driven)
    for name in "ab":
        driven.settle(out(driven, "check"), "skipped")
        finish(driven, name)
    assert driven.ended == {"r": "succeeded"}


def test_jobs_are_reattached_and_a_negative_check_proves_nothing():
    jobs = started(job(), job("later", needs=("pay",), check=CHECK))
    jobs.apply(ForceFailover())
    jobs.join("b")
    assert (jobs.step.member, jobs.state.jobs[jobs.step.job].is_staged) == ("b", True)
    jobs.end()
    jobs.end("skipped", key=(1, 1, 0))
    assert (jobs.state.steps[1, 0, 1].reason, jobs.started) == (suspects.JOB_MAY_RUN, [])


def test_retry_of_a_finished_run(driven):
    driven.start(flow(once("a")))
    driven.settle(out(driven, "a"), "failed")
    fail_over(driven)
    driven.retry()
    assert status(driven, "a") == "uncertain"


def test_undos_and_hooks(driven):
    driven.start(with_hooks(task("a", undo=back(effect="once")), task("b"), events=("failure",), effect="once"))
    finish(driven, "a")
    fail_over(driven)
    assert (driven.engine.state.runs[1].pause_note, names(driven)) == (MAY_BE_UNDONE, [])
    driven.unpause()
    driven.settle(out(driven, "b"), "failed")
    assert (uncertain(driven), names(driven)) == (["a.undo"], [])
    driven.resolve(*driven.engine.state.blocked, False)
    finish(driven, "a.undo")
    assert (uncertain(driven), names(driven)) == (["on.failure"], [])


def assert_awaits_review(driven, run=1):
    assert (driven.engine.state.runs[run].pause_note, names(driven)) == (MAY_BE_UNDONE, [])


def test_a_saga_is_paused_before_its_first_undoable_step(driven):
    plan = flow(task("a"), undone("b", needs=("a",)), concurrency=Concurrency())
    driven.start(plan)
    driven.start(plan, "queued")
    fail_over(driven)
    assert_awaits_review(driven)
    driven.unpause()
    finish(driven, "a", "b")
    assert_awaits_review(driven, run=2)
    driven.unpause(2)
    finish(driven, "a", "b")
    driven.start(plan, "new")
    assert names(driven) == ["a"]


def test_a_retried_saga_is_paused(driven):
    driven.start(flow(undone("a")))
    driven.settle(out(driven, "a"), "failed")
    fail_over(driven)
    driven.retry()
    assert_awaits_review(driven)
    driven.unpause()
    finish(driven, "a")
    assert driven.ended == {"r": "succeeded"}


def test_a_backfilled_saga_is_paused(driven):
    driven.timers(2000)
    fail_over(driven)
    plan = driven.apply(RegisterPlan(encode(flow(undone("a"))))).result
    driven.apply(StartRun("r", plan, b"{}", schedule="hourly", scheduled_time=1))
    assert_awaits_review(driven)


@pytest.mark.parametrize("outcome", ["succeeded", "cancelled"])
def test_a_saga_cannot_succeed_before_its_review(driven, outcome):
    driven.start(flow(undone("a"), once("b", needs=("a",))))
    finish(driven, "a")
    fail_over(driven)
    resolve(driven, "b", had_effect=True)
    fail_over(driven)
    assert not driven.ended
    if outcome == "succeeded":
        driven.unpause()
    else:
        driven.cancel()
        finish(driven, "a.undo")
    assert driven.ended == {"r": outcome}


def test_cancelling_undoes_reached_steps_and_warns_about_the_rest(driven):
    driven.start(flow(task("a"), undone("b", needs=("a",)), once("c", needs=("b",))))
    driven.pause()
    finish(driven, "a")
    fail_over(driven)
    driven.cancel()
    run = driven.engine.state.runs[1]
    finish(driven, "b.undo")
    assert run.reason.endswith(NOT_UNDONE)


def test_clearing_a_run_releases_only_steps_without_a_known_attempt(driven):
    driven.start(flow(once("a", for_each=ForEach(ITEMS, max_parallel=2))))
    driven.items(*driven.engine.undecided(), 5)
    assert driven.apply(ClearRun(1)).refused == NOT_SUSPECT
    fail_over(driven)
    driven.resolve((1, 1, 0), True)
    assert (uncertain(driven), names(driven)) == (["a", "a"], [])
    driven.apply(ClearRun(1))
    finish(driven, "a[2]")
    assert (uncertain(driven), names(driven)) == (["a"], ["a[3]"])
    fail_over(driven)
    driven.resolve((1, 1, 3), True)
    assert (uncertain(driven), names(driven)) == (["a", "a"], [])


def test_schedules_stay_paused_and_do_not_catch_up(driven):
    plan = flow(once("a"))
    driven.schedule(plan, HOURLY)
    missed = driven.engine.state.meta.clock + 1000
    driven.timers(2000)
    fail_over(driven)
    driven.schedule(plan, HOURLY)
    assert driven.fire(HOURLY.name, missed).refused == "the schedule is paused"
    driven.apply(ResumeFirings(**driven.stamp()))
    assert driven.fire(HOURLY.name, missed).refused
    driven.fire(HOURLY.name, missed + 3_600_000)
    assert names(driven) == ["a"]


def lose_answer(driven, *nodes):
    """Start a run with a wait, and fail over. The new cluster starts long after the timeout."""
    driven.start(flow(*nodes))
    put(driven)
    driven.attempts.clear()
    driven.apply(ForceFailover(**driven.stamp()))
    driven.timers(60_000)
    driven.reload()
    driven.register("standby")


@pytest.mark.parametrize(("delay_ms", "outcome"), [(999, "succeeded"), (1000, "failed")])
def test_the_timeout_of_a_wait_restarts_with_the_new_cluster(driven, delay_ms, outcome):
    lose_answer(driven, signal("gate", timeout_ms=1000))
    driven.timers(500)
    driven.register("second")
    driven.timers(delay_ms - 500)
    driven.signal("go", "1")
    assert driven.ended == {"r": outcome}


def test_the_waits_of_a_saga_do_not_time_out_during_its_review(driven):
    second, third = approval("second", needs=("ok",), timeout_ms=1000), undone("a", needs=("second",))
    lose_answer(driven, approval(timeout_ms=1000), second, third)
    driven.timers(60_000)
    assert driven.answer(driven.key("ok"), "1").refused is None
    put(driven)
    driven.timers(60_000)
    driven.unpause()
    driven.timers(999)
    assert status(driven, "second") == "waiting"
    driven.timers(1)
    assert driven.ended == {"r": "failed"}


@pytest.mark.parametrize("is_restore", [False, True])
def test_under_older_rules_only_a_restore_suspends_timeouts(is_restore):
    driven = EngineHarness()
    driven.register(rules=8)
    driven.start(flow(signal("gate", timeout_ms=1000)))
    put(driven)
    driven.apply(ForceFailover(is_restore, **driven.stamp()))
    driven.timers(60_000)
    assert driven.ended == ({} if is_restore else {"r": "failed"})


def test_an_upgrade_does_not_count_the_time_before_the_failover(driven):
    lose_answer(driven, signal("gate", timeout_ms=1000))
    driven.upgrade(flow(signal("gate", timeout_ms=2000)))
    driven.timers(1999)
    driven.signal("go", "1")
    assert driven.ended == {"r": "succeeded"}


@pytest.mark.parametrize(("rules", "is_restore", "is_paused"), [(9, False, False), (9, True, True), (10, False, True)])
def test_under_older_rules_only_a_restore_pauses_an_async_run_without_an_undo(rules, is_restore, is_paused):
    driven = EngineHarness()
    driven.register(rules=rules)
    driven.start(flow(Node("flow", PythonAction("flows:main", role="flow"))))
    driven.attempts.clear()
    driven.apply(ForceFailover(is_restore, **driven.stamp()))
    assert (driven.engine.state.runs[1].pause_note == MAY_BE_UNDONE) == is_paused
