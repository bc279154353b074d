"""Planted engine bugs, numbered as in the bug bank. Each must be found within 2,000 seeds."""

from __future__ import annotations

from typing import Final

from tests.simulators.engine.apps.faults import draw_app
from tests.simulators.engine.apps.streams import draw_streams
from tests.simulators.engine.harness import read_plan
from tests.simulators.engine.runner import run_trial
from tests.simulators.engine.trial import draw
from tests.simulators.raft.bugbank.mutation import Bug, edit, planted

SEEN: Final = "shipped by others"


def _bug(name: str, title: str, target: str, old: str, new: str) -> Bug:
    return Bug(name, title, SEEN, (edit(f"engine.{target}", old, new),))


BUGS: Final[tuple[Bug, ...]] = (
    _bug(
        "21",
        "slot not returned when a member dies",
        "scheduler.slot_ledger:SlotLedger.close",
        "self._all[kind] -= count",
        "pass",
    ),
    _bug(
        "22",
        "result of an old fencing token accepted",
        "steps:settle",
        "step.token != command.token or ",
        "",
    ),
    _bug(
        "23",
        "next step queued in a second log entry",
        "engine:Engine._section",
        "dispatch.dispatch(s)",
        "dispatch.dispatch(s) if s.index % 2 else None",
    ),
    _bug(
        "24",
        "timer lost on a leader change",
        "state:State._reindex_step",
        "self.set_timer(step.due, *key)",
        "pass",
    ),
    _bug(
        "25",
        "cancel races a completion and both win",
        "steps:settle",
        'finish(s, step, "succeeded", command.reason, value=command.value)',
        'was = step.status\n        finish(s, step, "succeeded", command.reason, value=command.value)\n'
        '        if was == "cancelling":\n            s.agenda.append((ENDED, step))',
    ),
    _bug(
        "26",
        "the clock read while applying",
        "state:State.begin",
        "self.epoch += 1",
        "self.epoch += 1\n    import time\n    self.meta.wall = max(self.meta.wall, time.monotonic_ns())",
    ),
    _bug(
        "27",
        "`once` step run again on doubt",
        "steps:_settle_unsuccessful",
        'elif is_uncertain and node.effect == "once":',
        'elif is_uncertain and node.effect == "once" and command.status != "lost":',
    ),
    _bug(
        "27a",
        "a retry forgets that a `once` step has failed unchecked",
        "steps:create",
        "step.is_unchecked = previous.is_unchecked",
        "pass",
    ),
    _bug(
        "27b",
        "a policy without `on` skips the check",
        "steps:_fail_or_back_off",
        '"*" in retry.on and ',
        "False and ",
    ),
    _bug(
        "28",
        "undo run out of order",
        "graph:_plan_graph",
        "undo, body = undo_block(plan.blocks[number], nodes), blocks[number].body",
        "undo, body = undo_block(plan.blocks[number], nodes), blocks[number].body\n"
        "            free = tuple(evolve(node, needs=()) for node in undo.block.nodes)\n"
        "            undo = type(undo)(evolve(undo.block, nodes=free), undo.origins)",
    ),
    _bug(
        "29",
        "a paused run's claimed step dropped",
        "operations.pause:_resume",
        "s.enter_queue(step)",
        "pass",
    ),
    _bug(
        "30",
        "a second start with the same id overwrites the first",
        "engine:Engine._start",
        "if existing:",
        "if existing and s.index % 2:",
    ),
)


APP_BUGS: Final[tuple[Bug, ...]] = (
    _bug(
        "31",
        "a worker counts as stopped when its member is lost",
        "steps:_may_still_run",
        "command.error is None or ",
        "command.error is not None and ",
    ),
    _bug(
        "32",
        "an undo does not wait for a lost worker",
        "uncertainty:hold_undo",
        "if member is None:",
        "if member in (None, WORKER):",
    ),
    _bug(
        "33",
        "a check that started before the worker's confirmation counts",
        "uncertainty:release",
        " and not s.steps[run, step.child, 0].member:",
        ":",
    ),
    _bug(
        "34",
        "a leaving worker uses up a retry",
        "steps:refund",
        "step.attempt -= 1",
        "pass",
    ),
    _bug(
        "35",
        "a release that reconnects becomes current",
        "registries.apps:register",
        "if is_new:",
        "if True:",
    ),
    _bug(
        "36",
        "a rollback leaves runs parked",
        "operations.releases:_untried_release",
        "release.offered > run.moved",
        "release.offered > run.moved and release.registered_at >= run.started_wall",
    ),
    _bug(
        "36a",
        "a parked run moves to a withdrawn release",
        "operations.releases:_untried_release",
        "if release.takes_runs:",
        "if True:",
    ),
    _bug(
        "36b",
        "the runs of a candidate leave as soon as its workers do",
        "operations.releases:fallback",
        "and app.awaited_since",
        "and False",
    ),
    _bug(
        "37",
        "a confirmation that precedes the loss is dropped",
        "uncertainty:confirm_ended",
        "step.orphan == marker and ",
        "step.orphan == marker and not step.member and ",
    ),
    _bug(
        "40",
        "a queue's pause ends when the indexes are rebuilt",
        "state:State.reindex",
        "Placement(self.scopes, self.queue_pauses)",
        "Placement(self.scopes, {})",
    ),
    _bug(
        "41",
        "a start does not close the gate of its key",
        "scheduler.gates:_pass",
        "_next_start_us(s, gate.started_us, gate.rate)",
        "gate.started_us",
    ),
)
"""The bugs that only the trials of an app can find."""

STREAM_BUGS: Final[tuple[Bug, ...]] = (
    _bug(
        "38",
        "a partitioned worker keeps running a step that holds a mutex",
        "reclaims:is_exclusive",
        "_uses_limited_pool(s, step)",
        "False",
    ),
    _bug(
        "39",
        "a reclaim keeps its token, so the old member's late loss counts",
        "reclaims:_assign",
        "step.token += 1",
        "pass",
    ),
)
"""The bugs that only workers which reclaim their attempts can find."""


def find_bug(bug: Bug, first: int, limit: int) -> tuple[int, str]:
    """Return the number of seeds needed to find a bug and the check that caught it, or `(0, "")`."""
    draw_trial = draw_app if bug in APP_BUGS else draw
    if bug in STREAM_BUGS:
        draw_trial = draw_streams
    read_plan.cache_clear()
    with planted(bug):
        for count in range(limit):
            result = run_trial(draw_trial(first + count))
            if result.rule:
                read_plan.cache_clear()
                return count + 1, result.rule
    read_plan.cache_clear()
    return 0, ""
