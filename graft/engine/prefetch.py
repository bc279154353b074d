"""The stored data that each command needs in memory."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from graft.engine.commands import (
    ActivateVersion,
    AddLogChunks,
    AnswerWait,
    AttemptSettled,
    CallPeer,
    ChooseRelease,
    Command,
    Decided,
    DeployFlow,
    DismissRun,
    FireSchedule,
    FireTrigger,
    ForgetResults,
    GrantRetries,
    PassMessages,
    RecordLateResult,
    RegisterRelease,
    ReleaseClaims,
    RemoveRuns,
    ReportAnomalies,
    ResolveStep,
    RetryRun,
    ReuseResults,
    RewriteFiles,
    SetSchedules,
    StartRun,
    StartRuns,
    SucceedAttempts,
    SweepRun,
    TimersDue,
    UpgradeRun,
)
from graft.engine.operations import answers, peers
from graft.engine.records import alias_message_key, anomaly_key, id_key
from graft.engine.registries import aliases, apps, cache, start_tokens, triggers
from graft.engine.replay_rules import DOUBT_RULES, HOLD_RULES
from graft.engine.state import State
from graft.plan.apps import release_key
from graft.plan.calls import decode_activation
from graft.statuses import FINAL


class Want(msgspec.Struct, frozen=True):
    """Data that the driver must load before a command is applied.

    The kinds and their keys are `id` (a key of the `keys` table), `plan` (a hash), `run` (a number; all its records),
    `record` (only the `Run`), `rows` (a removed run and a row limit) and `results` (cache keys). `recipient` is an
    `id` together with the `Run` that it names, and `messages` are the rows of the messages that a loaded run is passing
    on. For `record`, `rows` and `results`, the driver must first drain the engine.
    """

    what: str
    key: Any


def _parks_run(command: AttemptSettled) -> bool:
    """Return whether an outcome, or the one that it predicts, is an exception that parks its run."""
    outcome = command.prediction or command
    if outcome.status != "failed" or outcome.adds is None:
        return False
    return decode_activation(outcome.adds).parking is not None


def _live_alias(s: State, no: int) -> str:
    run = s.unfinished_run(no)
    return "" if run is None else run.alias


def _recipients(s: State, keys: list[bytes]) -> list[Want]:
    """Return the loads that show what has become of the messages with these keys."""
    if s.meta.rules < HOLD_RULES:
        return _missing_ids(s, keys)
    return [Want("recipient", key) for key in keys]


def _missing_ids(s: State, keys: Iterable[bytes]) -> list[Want]:
    return [Want("id", key) for key in keys if key not in s.known_ids]


def _missing_plans(s: State, plans: Iterable[str]) -> list[Want]:
    return [Want("plan", plan) for plan in plans if plan and plan not in s.plans]


def _outcome_loads(s: State, command: AttemptSettled) -> list[Want]:
    """Return the loads for an outcome. Most need none, because a step with an attempt is always in memory."""
    if command.adds is not None:
        scope = s.scopes.get((command.run, command.scope))
        if scope is not None and scope.history is not None and scope.history.swept < scope.history.first:
            # This activation deletes the steps from before a restart, which may have been evicted.
            return [Want("run", command.run)]
    if command.run in s.runs and _parks_run(command):
        # Any later command may rewind a parked run (`graft.engine.operations.parking`).
        return [Want("run", command.run)]
    if command.cache_key and (result := cache.key_to_replace(s, command)) is not None:
        return [Want("results", (result,))]
    return []


def _start_loads(s: State, command: StartRun | FireSchedule) -> list[Want]:
    """Return the loads for a start: its plan, and whatever would show that it repeats an earlier one."""
    loads = _missing_ids(s, [id_key(command.run_id)]) if command.run_id else []
    loads += _missing_plans(s, [command.plan])
    if isinstance(command, StartRun):
        if command.alias:
            loads += _recipients(s, aliases.keys_of(command))
        if command.token:
            loads += _missing_ids(s, [start_tokens.token_key(command.token)])
    return loads


def required_loads(s: State, command: Command) -> list[Want]:
    """Return the loads for `command`, in order. They depend on what is in memory, so they are not declared on it.

    Loading a `record` drains the engine, which may evict plans and ids. So it comes first, and the loads after it are
    requested even if they are in memory now.
    """
    # Most entries are of these kinds, and `match` would try its cases one by one.
    if isinstance(command, AttemptSettled):
        return _outcome_loads(s, command)
    if isinstance(command, (Decided, SucceedAttempts, ReuseResults)):
        return []

    loads: list[Want] = []
    match command:
        case StartRun() | FireSchedule():
            return _start_loads(s, command)
        case StartRuns():
            loads += dict.fromkeys(want for start in command.starts for want in required_loads(s, start))
        case CallPeer(peer=peer, start=start) if peer is not None and start is not None:
            return required_loads(s, peers.start_command(peer, command))
        case CallPeer(peer=peer, message=message) if peer is not None and message is not None:
            return required_loads(s, peers.answer_command(peer, command))
        case CallPeer(peer=peer, retry=retry) if peer is not None and retry is not None:
            return required_loads(s, peers.retry_command(peer, command))
        case PassMessages(run=run, run_id=run_id, plan=plan):
            loads.append(Want("record", run))
            if not command.problem:
                loads += [Want("messages", run), Want("id", id_key(run_id)), Want("plan", plan)]
        case FireTrigger(plan=plan):
            return _missing_ids(s, triggers.keys_of(command)) + _missing_plans(s, [plan])
        case SetSchedules(plan=plan) | DeployFlow(plan=plan):
            return _missing_plans(s, [plan])
        case ActivateVersion(flow=flow, number=number) if flow in s.deployments:
            if (version := s.deployments[flow].version(number)) is not None:
                return _missing_plans(s, [version.plan])
        case RegisterRelease():
            return _missing_plans(s, apps.plans_of(s, command))
        case ChooseRelease(app=app, release=name) if (chosen := s.releases.get(release_key(app, name))) is not None:
            return _missing_plans(s, (flow.plan for flow in chosen.flows))
        case TimersDue():
            return _missing_plans(s, (flow.plan for release in apps.successors(s) for flow in release.flows))
        case ForgetResults(results=results):
            loads.append(Want("results", tuple(key for key, _ in results)))
        case AnswerWait():
            loads += _missing_ids(s, answers.keys_of(command))
            if command.signal and (alias := _live_alias(s, command.run)):
                loads += _recipients(s, [alias_message_key(alias, command.id)])
        case AddLogChunks(chunks=chunks):
            return _missing_ids(s, [id_key(run_id) for run_id, _, _ in chunks])
        case ReleaseClaims(claims=claims):
            return _missing_ids(s, claims)
        case ReportAnomalies(run_no=run, plan=plan, anomalies=anomalies):
            loads.append(Want("record", run))
            if plan:
                loads.append(Want("plan", plan))
            loads += [Want("id", anomaly_key(run, anomaly_id)) for anomaly_id, _ in anomalies]
        case ResolveStep(run=run, scope=no, ordinal=ordinal) | RecordLateResult(attempt=(run, no, ordinal, _)):
            step = s.steps.get((run, no, ordinal))
            if s.meta.rules >= DOUBT_RULES and (step is None or step.status in FINAL):
                loads.append(Want("run", run))
        case DismissRun(run=run) | GrantRetries(run=run) | RewriteFiles(run=run):
            loads.append(Want("record", run))
        case RemoveRuns(runs=runs):
            loads += [Want("record", run) for run, _ in runs]
        case SweepRun(run=run, limit=limit) if run in s.removed:
            loads.append(Want("rows", (run, limit)))
        case RetryRun(run=run) if command.release or run not in s.runs or s.runs[run].status in FINAL:
            loads.append(Want("run", run))  # even if it is in memory, its finished steps may be evicted
        case UpgradeRun(run=run, plan=plan):
            return [*_missing_plans(s, [plan]), Want("run", run)]
    return loads
