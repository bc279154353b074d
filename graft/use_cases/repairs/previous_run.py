"""The search for the run whose results `--from` and `--only` reuse: the newest that has every required outcome.

A run with equal params is preferred. Failing that, only the params behind the reused results have to be equal.

A run started with `--from` or `--only` excludes nodes without evaluating them. Such a node counts as skipped only if
the newest older run that evaluated it skipped it, and nothing that affects this decision has changed since.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from attrs import frozen

from graft.api.bundles import is_directory_base
from graft.api.json_records import walk_steps
from graft.api.protocol import RunReader
from graft.api.runs import RunView, StepView
from graft.api.undone_results import ABANDONED, ReuseCheck, have_same_values, undo_targets
from graft.engine.driver.state.secret_params import mask
from graft.errors import UsageError
from graft.plan import Block, Plan
from graft.plan.flow_paths import flow_path, is_other_flow
from graft.plan.targets import omitted_nodes, params_behind
from graft.statuses import BAD, BLOCKED_BY_FAILURE, FINAL, NOT_SELECTED, REUSED
from graft.use_cases.explanations.failures import undone_steps
from graft.use_cases.explanations.outline import downstream_nodes, plan_path, run_nodes
from graft.use_cases.repairs.changes import changed_nodes
from graft.usercode.environments.flow_base import base_directory

MAX_RUNS_SEARCHED = 100
REUSABLE_STATUSES = frozenset({"succeeded", "skipped"})


@frozen
class _Decisions:
    """The outcomes of the root nodes in one run.

    For nodes in `left_out`, an older run decides. Nodes in `unsure` were also excluded, but an upstream node has run
    since, so older outcomes no longer apply.
    """

    skipped: frozenset[str]
    others: frozenset[str]
    left_out: frozenset[str]
    unsure: frozenset[str]


async def find_previous_run(
    source: RunReader, plan: Plan, base: Path, params: dict[str, Any], required: set[str], maps: set[str]
) -> RunView:
    """Return the run to reuse the `required` nodes from, and some items of `maps`. Raises UsageError."""
    params = mask(plan.root.params, params)
    reused = required | maps
    behind = params_behind(plan, reused)

    def agrees(view: RunView) -> bool:
        return have_same_values(view.params, params, behind | params_behind(view.plan, reused))

    with suppress(UsageError):
        return await _find_newest(source, plan, base, lambda view: view.params == params, required)
    return await _find_newest(source, plan, base, agrees, required)


async def _find_newest(
    source: RunReader, plan: Plan, base: Path, matches: Callable[[RunView], bool], required: set[str]
) -> RunView:
    """Return the newest run that `matches` and has an outcome for every `required` node, or raise UsageError."""
    candidates: list[tuple[RunView, frozenset[str]]] = []  # newest first, with their undecided nodes
    missing: list[str] = []  # outcomes missing from the newest run
    other_path = ""  # of the newest unnamed flow in another directory
    for summary in await source.list(MAX_RUNS_SEARCHED, name=plan.name):
        view = await source.get(summary.run_id)
        if not matches(view):
            continue
        if is_other_flow(flow_path(plan), flow_path(view.plan)) and not _has_moved(view, plan, base):
            other_path = other_path or flow_path(view.plan)
            continue
        decisions = _decisions(view, plan)
        refuted = decisions.others | decisions.unsure
        candidates = [(run, open_ - decisions.skipped) for run, open_ in candidates if not open_ & refuted]
        if not required & decisions.unsure and not _missing_outcomes(view, required):
            candidates.append((view, decisions.left_out & required))
        if candidates and not candidates[0][1]:
            return candidates[0][0]
        missing = (
            missing
            or _missing_outcomes(view, required)
            or [f"{name} ({NOT_SELECTED})" for name in sorted(_left_out(view, required))]
        )
    hint = "run the whole flow once, or a node and its dependencies with --up-to NODE; `graft runs` lists the runs"
    if other_path:
        hint += f". Those of {other_path} do not count: without `name`, {flow_path(plan)} is another flow"
    raise UsageError(
        f"no earlier run of {plan.name} with these parameters has results for "
        + ", ".join((missing or sorted(required))[:8]),
        hint=hint,
    )


def _has_moved(earlier: RunView, plan: Plan, base: Path) -> bool:
    """Return whether a run with another flow path is of this flow, before `git init` or a rename of its directory."""
    directory = base_directory(earlier.flow_base)
    is_same_file = Path(flow_path(earlier.plan)).name == Path(flow_path(plan)).name
    if not (is_same_file and directory and is_directory_base(directory)):
        return False
    return not os.path.exists(directory) or os.path.realpath(directory) == os.path.realpath(base_directory(str(base)))


def _decisions(view: RunView, plan: Plan) -> _Decisions:
    names = {node.name for node in plan.root.nodes}
    steps = [step for step in view.steps if step.node in names]
    left_out = _left_out(view, names)
    ran = {step.node for step in steps if step.status != "skipped" and step.reason != REUSED}
    unsure = left_out & {after for name in ran for after in downstream_nodes(plan.root, name)}
    skipped = {step.node for step in steps if _outcome(step) == "skipped"} - left_out
    changed = set(changed_nodes(view.plan, plan, skipped))
    others = {step.node for step in steps if _outcome(step) in {"succeeded", BLOCKED_BY_FAILURE, *BAD}}
    return _Decisions(frozenset(skipped - changed), frozenset(others | changed), left_out - unsure, frozenset(unsure))


def _outcome(step: StepView) -> str:
    """Return a step's status, unless it was skipped only because of a failure and so decides nothing."""
    is_blocked = step.status == "skipped" and step.reason == BLOCKED_BY_FAILURE
    return BLOCKED_BY_FAILURE if is_blocked else step.status


def _left_out(view: RunView, names: set[str]) -> frozenset[str]:
    excluded = frozenset(step.node for step in view.steps if step.node in names and step.reason == NOT_SELECTED)
    return excluded | omitted_nodes(view.plan, names)


def _missing_outcomes(view: RunView, required: set[str]) -> list[str]:
    """Return the required nodes that neither succeeded nor were skipped, with their statuses."""
    omitted = omitted_nodes(view.plan, required)
    statuses = {step.node: _outcome(step) for step in view.steps if step.node not in omitted}
    without = sorted(name for name in required if statuses.get(name) not in REUSABLE_STATUSES)
    return [f"{name} ({statuses[name]})" if name in statuses else name for name in without]


async def find_undone(
    source: RunReader, earlier: RunView, steps: Sequence[StepView], *, accept_changed: bool
) -> set[str]:
    """Return the paths of those `steps` that `earlier` has undone.

    Raises UsageError if it is uncertain whether an effect still stands: neither reusing nor repeating it is safe.
    """
    check = ReuseCheck(earlier, steps)
    if not check.is_needed:
        return set()
    _check_undos_finished(
        earlier, {step.path for step in steps if step.reason != REUSED}, accept_changed=accept_changed
    )
    for run in filter(check.concerns, await source.list(name=earlier.name)):
        if paths := check.shared_with(await source.get(run.run_id, brief=True)):
            check.read(await source.events(run.run_id), paths)
    undone = {path for path, run_id in check.undone() if run_id == earlier.run_id}
    for path, run_id in check.undone():
        if path not in undone:
            raise undone_error(path, run_id)
    return undone


def undone_error(path: str, run_id: str) -> UsageError:
    hint = f"run it again: --from {path.partition('[')[0]}, or run the whole flow"
    return UsageError(f"{path} was undone in run {run_id}, so its result cannot be reused", hint=hint)


def _check_undos_finished(earlier: RunView, paths: set[str], *, accept_changed: bool) -> None:
    for undo in walk_steps(earlier.steps):
        for path in sorted(paths.intersection(undo_targets(undo.path))):
            if undo.status not in FINAL:
                hint = f"let the undo finish: see `graft show {earlier.run_id}`"
                raise UsageError(f"run {earlier.run_id} is undoing {path}", hint=hint)
            if undo.status in ABANDONED and undo.attempt and not accept_changed:
                raise UsageError(
                    f"the undo of {path} started in run {earlier.run_id} and was {undo.status}",
                    hint=f"run it again: --from {path.partition('[')[0]}; or, if it still stands: --accept-changed",
                )


def nodes_to_redo(earlier: RunView, block: Block, undone: set[str], chosen: set[str]) -> set[str]:
    """Return the `undone` nodes and their dependents.

    Raises UsageError if that would repeat a `once` step whose effect stands and that the user has not `chosen`.
    """
    redo = undone.union(*(downstream_nodes(block, name) for name in undone))
    nodes, reverted = run_nodes(earlier), set(undone_steps(earlier.steps))
    waiting = [step for step in earlier.steps if step.node in redo - chosen]
    for step in waiting:
        if step.path in reverted:
            continue
        waiting += step.children
        node = nodes.get(plan_path(step.path))
        is_leaf = step.map_total is None and step.rounds is None
        if is_leaf and step.status == "succeeded" and node is not None and node.effect == "once":
            raise UsageError(
                f"{min(undone)} was undone in run {earlier.run_id}, and running it again would repeat {step.path}, "
                "which may run only once",
                hint=f"`graft retry {earlier.run_id}` asks before it repeats such a step",
            )
    return redo
