"""The check of one unfinished run on this member, for `graft check --live` of a flow.

The runs of an app are checked in the process of the command instead (`graft.apps.replay_check`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from graft.api.inspection import FINISHED, INCOMPATIBLE, NO_HISTORY, REPLAYED, UNCHECKED, RunCheck
from graft.engine.driver.host import Host
from graft.engine.driver.trials import ContinuingScopes, current_replay, trial_error, try_replay, unfinished_flows
from graft.engine.records import Run
from graft.errors import ErrorCode, InvalidParams, RunConflict
from graft.plan import ErrorRecord, Plan
from graft.plan.apps import REPLAY, split_app_base
from graft.plan.calls import PREVENTED_EFFECT, decode_activation
from graft.service.upgrades import plan_upgrade
from graft.statuses import FINAL
from graft.worker.assignment import Outcome


async def check_run(host: Host, run: Run, flow: Plan | None, base: str) -> RunCheck:
    """Replay a run with its own code, or as an upgrade to `flow` and `base` would. Raises RunConflict for an app."""
    if run.status in FINAL:
        return RunCheck(run.id, FINISHED)
    if (release := split_app_base(run.base)) is not None:
        hint = "check it against the app's code: `graft check MODULE:APP --live`"
        raise RunConflict(f"it belongs to the app {release.app}", hint=hint)

    values = host.values
    upgrade = None
    try:
        if flow is not None:
            upgrade = plan_upgrade(values, run, flow, base, (), "")
    except InvalidParams as error:
        problem = ErrorRecord(REPLAY, "its params do not match the flow", str(error))
        return RunCheck(run.id, INCOMPATIBLE, problem)
    except RunConflict as error:
        if error.code != ErrorCode.SAME_PLAN:
            raise

    rehearse = partial(try_replay, host, is_rehearsal=True)
    if upgrade is None:
        plan = values.plan(run.no).plan
        replays = [current_replay(values, scope) for scope in unfinished_flows(values, run.no)]
        return await judge_trials(run.id, replays, lambda replay: rehearse(replay, plan, run.base))

    plan, command = upgrade
    search = ContinuingScopes(host, plan, command)
    replays = list(search.replays())
    if search.is_rejected:
        title = "a flow has changed between `def` and `async def`, or in which of its params have validators"
        return RunCheck(run.id, INCOMPATIBLE, ErrorRecord(REPLAY, title))
    return await judge_trials(
        run.id,
        replays,
        lambda replay: rehearse(replay, plan, base or run.base, command.params, is_upgrade=True),
    )


async def judge_trials[T](run_id: str, flows: Sequence[T], run_trial: Callable[[T], Awaitable[Outcome]]) -> RunCheck:
    """Run the trial of each flow of a run until one fails, and return the verdict."""
    old_branches: set[str] = set()
    prevented = None
    for flow in flows:
        outcome = await run_trial(flow)
        error = trial_error(outcome)
        if error is None:
            old_branches.update(decode_activation(outcome.adds or b"").unpatched)
        elif error.type == PREVENTED_EFFECT:
            prevented = prevented or error
        else:
            return RunCheck(run_id, INCOMPATIBLE if outcome.status == "failed" else UNCHECKED, error)
    verdict = REPLAYED if flows else NO_HISTORY
    return RunCheck(run_id, UNCHECKED if prevented else verdict, prevented, tuple(sorted(old_branches)))
