"""The stored data that each command needs in memory."""

from __future__ import annotations

from typing import Any

import msgspec

from graft.engine.commands import (
    ActivateVersion,
    AddLogChunks,
    AnswerWait,
    AttemptSettled,
    CallPeer,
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
from graft.plan.calls import decode_activation
from graft.statuses import FINAL


class Want(msgspec.Struct, frozen=True):
    """Data that the driver must load before a command is applied.

    The kinds and their keys are `id` (a key of the `keys` table), `plan` (a hash), `run` (a number; all its records),
    `record` (only the `Run`), `rows` (a removed run and a row limit) and `results` (cache keys). For the last three,
    the driver must first drain the engine. `recipient` is an `id` together with the `Run` that it names, and `messages`
    are the rows of the messages that a loaded run is passing on.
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
        return [Want("id", key) for key in keys if key not in s.known_ids]
    return [Want("recipient", key) for key in keys]


def required_loads(s: State, command: Command) -> list[Want]:
    """Return the loads for `command`, in order. They depend on what is in memory, so they are not declared on it."""
    loads: list[Want] = []
    if isinstance(command, AttemptSettled) and command.adds is not None:
        scope = s.scopes.get((command.run, command.scope))
        if scope is not None and scope.history is not None and scope.history.swept < scope.history.first:
            return [Want("run", command.run)]
    if isinstance(command, AttemptSettled) and command.run in s.runs and _parks_run(command):
        return [Want("run", command.run)]
    is_uncached_outcome = isinstance(command, AttemptSettled) and not command.cache_key
    if is_uncached_outcome or isinstance(command, (Decided, SucceedAttempts)):
        return loads  # the common case
    match command:
        case StartRun() | FireSchedule():
            if command.run_id and (key := id_key(command.run_id)) not in s.known_ids:
                loads.append(Want("id", key))
            if command.plan not in s.plans:
                loads.append(Want("plan", command.plan))
            if isinstance(command, StartRun):
                if command.alias:
                    loads += _recipients(s, aliases.keys_of(command))
                if command.token and (key := start_tokens.token_key(command.token)) not in s.known_ids:
                    loads.append(Want("id", key))
        case StartRuns():
            loads += dict.fromkeys(want for start in command.starts for want in required_loads(s, start))
        case CallPeer(peer=peer, start=start) if peer is not None and start is not None:
            return required_loads(s, peers.start_command(peer, command))
        case CallPeer(peer=peer, message=message) if peer is not None and message is not None:
            return required_loads(s, peers.answer_command(peer, command))
        case CallPeer(peer=peer, retry=retry) if peer is not None and retry is not None:
            return required_loads(s, peers.retry_command(peer, command))
        case PassMessages(run=run, run_id=run_id, plan=plan):
            loads.append(Want("record", run))  # first, since its drain may evict the plan and the id
            if not command.problem:
                loads += [Want("messages", run), Want("id", id_key(run_id)), Want("plan", plan)]
        case FireTrigger(plan=plan):
            loads += [Want("id", key) for key in triggers.keys_of(command) if key not in s.known_ids]
            loads += [Want("plan", plan)] if plan not in s.plans else []
        case SetSchedules(plan=plan) | DeployFlow(plan=plan) if plan not in s.plans:
            loads.append(Want("plan", plan))
        case ActivateVersion(flow=flow, number=number) if flow in s.deployments:
            if (version := s.deployments[flow].version(number)) is not None and version.plan not in s.plans:
                loads.append(Want("plan", version.plan))
        case RegisterRelease():
            loads += [Want("plan", plan) for plan in apps.plans_of(s, command) if plan not in s.plans]
        case TimersDue():
            plans = (flow.plan for release in apps.successors(s) for flow in release.flows)
            loads += [Want("plan", plan) for plan in plans if plan not in s.plans]
        case AttemptSettled() if command.cache_key:
            if (result := cache.key_to_replace(s, command)) is not None:
                loads.append(Want("results", (result,)))
        case ForgetResults(results=results):
            loads.append(Want("results", tuple(key for key, _ in results)))
        case AnswerWait():
            loads += [Want("id", key) for key in answers.keys_of(command) if key not in s.known_ids]
            if command.signal and (alias := _live_alias(s, command.run)):
                loads += _recipients(s, [alias_message_key(alias, command.id)])
        case AddLogChunks(chunks=chunks):
            loads += [Want("id", key) for run_id, _, _ in chunks if (key := id_key(run_id)) not in s.known_ids]
        case ReleaseClaims(claims=claims):
            loads += [Want("id", key) for key in claims if key not in s.known_ids]
        case ReportAnomalies(run_no=run, plan=plan, anomalies=anomalies):
            loads.append(Want("record", run))  # first, since its drain may evict the plan and the ids
            loads += [Want("plan", plan)] if plan else []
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
        case RetryRun(run=run) if run not in s.runs or s.runs[run].status in FINAL:
            loads.append(Want("run", run))  # even if it is in memory, its finished steps may be evicted
        case UpgradeRun(run=run, plan=plan):
            loads += [Want("plan", plan)] if plan not in s.plans else []
            loads.append(Want("run", run))
    return loads
