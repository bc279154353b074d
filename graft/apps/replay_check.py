"""`graft check MODULE:APP --live`: the replay of an app's unfinished runs against the code in this process.

The functions of flows run as trials (`graft.apps.trials`). Tasks, undos, checks and hooks are looked up, but never
called.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from graft.api.inspection import FINISHED, INCOMPATIBLE, NeededFunction, RunCheck
from graft.apps.targets import Targets
from graft.apps.trials import Trials, open_trials
from graft.plan import ErrorRecord
from graft.plan.actions import PythonAction
from graft.plan.apps import REPLAY
from graft.plan.calls import PREVENTED_EFFECT
from graft.plan.codec import decode_node
from graft.plan.defaults import CHANGED
from graft.plan.task_runs import APP_MODULE, STAR_ARGS, STAR_KWARGS, takes_all_params
from graft.service.replay_checks import judge_trials
from graft.use_cases.bulk.live_checks import check_runs, unfinished_app_runs
from graft.usercode.forwarders import forwarding_check
from graft.usercode.functions import ArgumentProblem, PythonFunction
from graft.usercode.importer import TargetProblem
from graft.usercode.task_params import task_params
from graft.usercode.typed_arguments import check_changed_fields
from graft.values.record_codecs import ClassChanged

if TYPE_CHECKING:
    from graft.api.protocol import RunReader
    from graft.apps.process import WorkerSpec

CONCURRENT_RUNS: Final = 8
"""The number of runs that are checked at a time, which hides the latency of a remote cluster."""
BATCH_RUNS: Final = 64
"""The number of runs after which the copies of their large values are deleted."""


async def check_app_runs(spec: WorkerSpec, reader: RunReader) -> list[RunCheck]:
    """Return the verdict on each unfinished run of an app. Raises UnknownFlow if the app has never run there."""
    run_ids = await unfinished_app_runs(reader, spec.app)
    checks: list[RunCheck] = []
    async with open_trials(spec, lambda: nullcontext(reader)) as trials:
        checker = _Checker(Targets(spec.flows), trials, reader)
        for start in range(0, len(run_ids), BATCH_RUNS):
            checks += await check_runs(run_ids[start : start + BATCH_RUNS], checker.check, CONCURRENT_RUNS)
            trials.blobs.remove(trials.blobs.hashes(), math.inf)
    return checks


class _Checker:
    """The checks of one command."""

    def __init__(self, targets: Targets, trials: Trials, reader: RunReader) -> None:
        self._targets = targets
        self._trials = trials
        self._reader = reader

    async def check(self, run_id: str) -> RunCheck:
        outline = await self._reader.replay_outline(run_id)
        if outline.is_finished:
            return RunCheck(run_id, FINISHED)
        readers = [partial(self._reader.trial_input, run_id, scope) for scope in outline.scopes]
        check = await judge_trials(run_id, readers, self._trials.replay)
        is_open = check.error is None or check.error.type == PREVENTED_EFFECT
        if is_open and (error := self._find_unusable(outline.functions)):
            return RunCheck(run_id, INCOMPATIBLE, error, check.old_branches)
        return check

    def _find_unusable(self, functions: Sequence[NeededFunction]) -> ErrorRecord | None:
        """Return the error for the first function that this release lacks, or that rejects its stored arguments."""
        for needed in functions:
            node = decode_node(needed.node)
            action = node.action
            assert isinstance(action, PythonAction)
            try:
                function = self._targets.resolve_action(action, node)
            except TargetProblem as problem:
                return ErrorRecord(REPLAY, problem.message, problem.hint, needed.path)
            if problems := _argument_problems(action, function):
                return ErrorRecord(REPLAY, problems[0], "\n".join(problems[1:]), needed.path)
            try:
                for param in function.params.values():
                    check_changed_fields(param.annotation, {CHANGED: needed.changed_fields})
            except ClassChanged as error:
                return ErrorRecord(REPLAY, error.message, error.hint or "", needed.path)
        return None


def _argument_problems(action: PythonAction, function: PythonFunction) -> Sequence[str]:
    """Return why a function would reject the stored arguments of an action."""
    if not takes_all_params(action):
        names = _argument_names(action)
        return () if names is None else function.call_problems(dict.fromkeys(names))
    if action.target.partition(":")[0] != APP_MODULE:
        # This is the check of a task, which picks its arguments.
        return ()
    texts = {name[1]: text[1] for name, text in action.with_[2:]}
    known = {name: msgspec.json.decode(text) for name, text in texts.items() if text is not None}
    return task_problems(function.function, texts.keys(), known)


def task_problems(function: Callable[..., Any], names: Collection[str], known: Mapping[str, Any]) -> Sequence[str]:
    """Return why an app's task would reject params, given all their names and the values that are not in blobs."""
    params = task_params(function)
    try:
        for name, value in known.items():
            params.check_type(name, value)
        if {STAR_ARGS, STAR_KWARGS}.isdisjoint(set(names) - known.keys()):
            params.to_call({**dict.fromkeys(names), **known})
        if (check := forwarding_check(function)) is not None:
            check(known)
    except ArgumentProblem as problem:
        return problem.args
    return ()


def _argument_names(action: PythonAction) -> list[str] | None:
    """Return the names of a task's stored arguments, or None if an expression computes them."""
    kind, *entries = action.with_
    if action.role == "flow" or kind != "dict" or any(name[0] != "const" for name, _ in entries):
        return None
    return [name[1] for name, _ in entries]
