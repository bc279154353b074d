"""Retries and upgrades of a run in which a failure has blocked steps. `test_generated_joins.py` has the rules."""

from types import SimpleNamespace

import pytest

from graft.engine.records import NONE
from graft.errors import Denied
from graft.plan import Catch, Node
from graft.service.upgrades import check_approvals
from graft_dsl import compile_text
from tests.support.engines import EngineHarness, RunAction, flow, task


def running(driven):
    state = driven.engine.state
    return sorted(state.node_of(state.steps[key]).name for key in driven.attempts)


def backup(*purge_needs, command="./backup", **options):
    return flow(
        Node("backup", RunAction(command), **options),
        task("verify", needs=("backup",)),
        task("scan"),
        task("alert") if "catch" in options else task("alert", needs=("scan",)),
        task("purge", needs=tuple(sorted(("scan", "verify", *purge_needs)))),
    )


@pytest.mark.parametrize("is_merge", [False, True])
def test_a_retry_that_fails_again_has_the_same_verdict(driven, is_merge):
    driven.start(backup(*["alert"] * is_merge, catch=(Catch(("*",), "alert"),)))
    driven.settle(driven.key("backup"), "failed")
    for name in ("alert", "scan", *["purge"] * is_merge):
        driven.settle(driven.key(name))
    assert driven.ended == {"r": "succeeded"}
    driven.restart()
    driven.retry(1, 0, 2)
    driven.settle(driven.key("backup"), "failed")
    for name in ("alert", "scan"):
        driven.settle(driven.key(name))
    assert running(driven) == ["purge"] * is_merge


def test_a_retry_of_the_failure_lifts_the_block(driven):
    driven.start(backup(on_failure="continue"))
    driven.settle(driven.key("backup"), "failed")
    for name in ("scan", "alert"):
        driven.settle(driven.key(name))
    driven.retry(1, 0, 0)
    for name in ("backup", "verify"):
        driven.settle(driven.key(name))
    assert running(driven) == ["purge"]


def test_an_upgrade_that_reruns_the_failure_lifts_the_block_of_a_pending_step(driven):
    catch = (Catch(("*",), "alert"),)
    driven.start(backup(catch=catch))
    driven.settle(driven.key("backup"), "failed")
    driven.settle(driven.key("alert"))
    assert not driven.upgrade(backup(catch=catch, command="./fixed")).refused
    for name in ("backup", "verify", "scan"):
        driven.settle(driven.key(name))
    assert running(driven) == ["purge"]


GATED = """
[nodes]
ok    = { wait = "approval", by = ["name:ann"], %s }
alert = { run = "true" }
stage = { needs = ["ok"], run = "true" }
build = { run = "true" }
ship  = { run = "true", %s }
"""
CAUGHT = 'timeout = "1d", catch = [{ on = ["timeout"], to = "alert" }]'
EXPIRES = 'timeout = "1d", on_timeout = "skip"'
BOTH = 'needs = ["stage", "build"]'


@pytest.mark.parametrize(
    ("gate", "before", "after", "is_denied"),
    [
        (CAUGHT, BOTH, BOTH + ', join = "all_done"', True),
        (CAUGHT, BOTH, 'needs = ["stage", "build", "alert"]', True),
        (EXPIRES, BOTH, BOTH + ', stdin = "${ ok.status }"', True),
        (EXPIRES + ", for_each = [1, 2]", BOTH, BOTH + ', stdin = "${ json(ok.out) }"', True),
        (CAUGHT, BOTH, BOTH + ', timeout = "1h"', False),
    ],
)
def test_an_upgrade_may_not_unblock_a_step_behind_a_restricted_approval(gate, before, after, is_denied):
    view = SimpleNamespace(plan=compile_text(GATED % (gate, before)).plan, added=())
    new = compile_text(GATED % (gate, after)).plan
    if is_denied:
        with pytest.raises(Denied, match="let ship run without it"):
            check_approvals(view, new, "bob", frozenset())
    else:
        check_approvals(view, new, "bob", frozenset())


def run_reviews(wait, deploy, *, answers, **registration):
    """Run a map of two waits, of which `answers` get one in time. Return the steps that start behind it."""
    source = f"""
    [nodes]
    review = {{ for_each = ["a", "b"], wait = "{wait}", {EXPIRES} }}
    build  = {{ run = "true" }}
    deploy = {{ run = "true", {deploy} }}
    notify = {{ needs = ["build", "deploy"], run = "true" }}
    """
    driven = EngineHarness()
    driven.register(**registration)
    driven.start(compile_text(source).plan)
    driven.settle(driven.key("build"))
    driven.items(driven.decides[0], 2)
    while driven.decides:
        driven.decide(driven.decides[0], "wait")
    for item in range(answers):
        driven.answer((1, 1, item), f"answer-{item}")
    driven.reload()
    driven.timers(86_400_000)
    started = []
    while driven.decides or driven.attempts:
        if driven.decides:
            effect = driven.decides[0]
            driven.decide(effect, "outputs" if effect.key[2] == NONE else "go", data=b"{}")
        else:
            started += running(driven)
            driven.settle(min(driven.attempts))
    assert driven.ended == {"r": "succeeded"}
    return started


NEEDS = 'needs = ["review", "build"]'


@pytest.mark.parametrize(
    ("wait", "deploy", "answers", "is_blocked"),
    [
        ("approval", NEEDS, 0, True),
        ("approval", NEEDS, 1, True),
        ("approval", NEEDS + ', join = "all_succeeded"', 1, True),
        ("approval", NEEDS + ', stdin = "${ review.status }"', 1, True),
        ("approval", NEEDS, 2, False),
        ("approval", 'stdin = "${ json(review.out) }"', 1, False),
        ("approval", NEEDS + ', join = "all_done"', 0, False),
        ("signal", NEEDS, 0, False),
    ],
)
def test_an_expired_item_of_a_mapped_approval_blocks_the_steps_that_do_not_read_it(wait, deploy, answers, is_blocked):
    started = run_reviews(wait, deploy, answers=answers)
    assert ("deploy" in started) != is_blocked
    if "all_succeeded" not in deploy:
        assert ("notify" in started) != is_blocked


def test_an_expired_item_blocks_nothing_under_earlier_rules():
    assert run_reviews("approval", NEEDS, answers=0, rules=16) == ["deploy", "notify"]
