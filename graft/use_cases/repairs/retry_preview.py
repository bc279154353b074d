"""The description of a retry: which steps rerun, which are kept, and which failure handlers have run in the meantime.

The service decides (`graft.service.queries.inspection.retries`), and this only words its `RetryEffect`. Handlers matter
because one (a refund, say) may have reversed the effect of a step that the retry keeps.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from shlex import quote
from typing import TYPE_CHECKING, Final

import msgspec
from attrs import Factory, evolve, frozen

from graft.api.inspection import RetryEffect, RetryQuery
from graft.api.json_records import walk_steps
from graft.api.protocol import RunReader
from graft.api.runs import RunView, StepView, is_in_step
from graft.errors import RunConflict, unknown_step
from graft.formatting import MAX_LISTED, join_names
from graft.plan import ACTIONS, Block, Plan
from graft.plan.actions import SCOPE_KINDS, TASK_KINDS
from graft.plan.added_nodes import GROUP
from graft.plan.calls import FUNCTION_NAME, is_async
from graft.plan.undo_blocks import undone_path
from graft.plan.validators import is_validator
from graft.statuses import AWAITS_THREAD, BAD, FINAL, NEVER_STARTED, NOT_SELECTED
from graft.use_cases.explanations.failures import tolerated_errors, undone_steps
from graft.use_cases.explanations.outline import (
    downstream_nodes,
    layer_depth,
    node_at,
    plan_path,
    run_calls,
    run_nodes,
    topological_order,
)
from graft.use_cases.repairs.parked import parked_steps
from graft.use_cases.repairs.rewind_warnings import read_rewind_warnings, rewind_warnings

if TYPE_CHECKING:
    from graft.plan.records import Layer
    from graft.use_cases.repairs.upgrade_preview import NodeEffect

EFFECT_FREE_KINDS: Final = ACTIONS.keys() - TASK_KINDS - SCOPE_KINDS  # kinds without external effects
MAX_SUGGESTIONS = 4  # `--from` suggestions to show

MAX_PATHS: Final = 200
OLD_SERVER: Final = "the server runs an older Graft, so this plan omits the items that never started"


class ReopenedScope(msgspec.Struct, frozen=True):
    """A scope that a retry reopens.

    Steps in `rerun` restart, those in `inside` contain a step that restarts, and the rest are kept. `block` is None for
    a map or a loop. `steps` omits those that stay excluded by `--from` or `--only`.
    """

    block: Block | None
    steps: tuple[StepView, ...]
    rerun: frozenset[str]
    inside: frozenset[str]

    @property
    def is_async(self) -> bool:
        return self.block is not None and is_async(self.block)

    @property
    def kept(self) -> list[StepView]:
        return [step for step in self.steps if not self.is_opened(step)]

    def is_opened(self, step: StepView) -> bool:
        return step.path in self.rerun or step.path in self.inside

    def may_skip_again(self, step: StepView) -> bool:
        """Return whether the step was skipped by its own condition, and so may be skipped again."""
        if self.block is None or self.is_async or step.status != "skipped" or step.reason == NOT_SELECTED:
            return False
        rerun = {child.node for child in self.steps if self.is_opened(child)}
        return not any(step.node in downstream_nodes(self.block, name) for name in rerun)


async def read_plan(reader: RunReader, query: RetryQuery) -> RetryEffect:
    """Ask the service what a retry or an upgrade does. Raises RunConflict, also if it is too old to tell."""
    hint = "upgrade the server, or use a client of its release"
    too_old = RunConflict("the server runs an older Graft, which cannot plan this repair", hint=hint)
    try:
        effect: RetryEffect = await reader.inspect(query)
    except RunConflict as error:
        if query.plan and not query.path and error.message == f"run {query.run_id} has not finished":
            raise too_old from None
        raise
    if not effect.generation and (query.plan or query.stale):
        raise too_old
    return effect


async def read_retry_effect(reader: RunReader, view: RunView, path: str | None) -> RetryEffect:
    """Return the plan of a retry, which is empty for parked steps. Raises RunConflict if there is nothing to retry."""
    check_retry(view, path)
    if view.status not in FINAL:
        return RetryEffect((), ())
    return await read_plan(reader, RetryQuery(view.run_id, path or ""))


def reopened_scopes(view: RunView, effect: RetryEffect) -> Iterator[ReopenedScope]:
    """Yield every scope that a retry reopens or discards, starting with the root."""
    nodes = run_nodes(view)
    templates = {step.path: template for step, template in run_calls(view)}
    added = {addition.path: addition.plan for addition in view.added}
    discarded = frozenset(effect.rerun)
    reopened = frozenset(effect.reopened)

    waiting: list[tuple[Plan, Block | Layer, tuple[StepView, ...], bool]] = [
        (view.plan, view.plan.root, view.steps, False)
    ]
    while waiting:
        plan, container, steps, is_restarted = waiting.pop()
        steps = tuple(step for step in steps if undone_path(step.path) is None)
        steps = tuple(step for step in steps if step.reason != NOT_SELECTED or step.path in discarded)
        rerun = frozenset(
            step.path for step in steps if is_restarted or step.path in discarded or step.reason == NEVER_STARTED
        )
        inside = reopened.intersection(step.path for step in steps)
        scope = ReopenedScope(None if isinstance(container, str) else container, steps, rerun, inside)
        yield scope

        for step in steps:
            if not (step.children and scope.is_opened(step)):
                continue
            node = node_at(nodes, step.path)
            inner_plan = templates.get(step.path, plan)
            inner: Block | Layer | None = node.layer(layer_depth(step.path))
            if inner is None:
                index = GROUP if step.path in added else node.action.opens()
                if index is None:
                    continue  # its only child is its `check`
                inner_plan = added.get(step.path, inner_plan)
                inner = inner_plan.blocks[index]
            waiting.append((inner_plan, inner, step.children, step.path in scope.rerun))


def has_reversing_handlers(view: RunView) -> bool:
    """Return whether a handler may have reversed a successful step, so that a retry is worth a preview."""
    failed = [step for step in walk_steps(view.steps) if step.status != "succeeded"]
    rerun = (*(step.path for step in failed if not step.children), *undone_steps(view.steps))
    effect = RetryEffect(rerun, tuple(step.path for step in failed if step.children))
    handlers, exposed = possibly_undone(view, list(reopened_scopes(view, effect)))
    return any(path not in handlers for path in exposed)


def partially_undone(view: RunView, scopes: Sequence[ReopenedScope]) -> dict[str, str]:
    """Map each undo that was cancelled after starting to its step, if a retry keeps that step."""
    rerun = {path for scope in scopes for path in scope.rerun}
    succeeded = {step.path for step in walk_steps(view.steps) if step.status == "succeeded"}
    started = (step.path for step in walk_steps(view.steps) if step.status == "cancelled" and step.attempt)
    targets = {undo: path for undo in started if (path := undone_path(undo)) is not None}
    return {undo: path for undo, path in targets.items() if path in succeeded - rerun}


def at_most_once_reruns(view: RunView, scopes: Sequence[ReopenedScope]) -> Iterator[str]:
    """Yield the at-most-once steps that a retry would rerun only after a check or a resolution."""
    nodes, done = run_nodes(view), set(undone_steps(view.steps))
    for step in (step for scope in scopes for step in scope.steps if step.path in scope.rerun - done):
        may_have_effect = step.is_unresolved or (step.attempt and step.status == "succeeded")
        if may_have_effect and not step.is_confirmed and node_at(nodes, step.path).effect == "once":
            yield step.path


def _failed_with_checks(view: RunView, scopes: Sequence[ReopenedScope]) -> list[str]:
    """Return the failed `once` steps that a retry checks first, unless their errors have ruled out an effect."""
    nodes = run_nodes(view)
    reruns = (step for scope in scopes for step in scope.steps if step.path in scope.rerun)
    failed = (step.path for step in reruns if step.status == "failed" and step.attempt and not step.is_unresolved)
    return sorted(path for path in failed if node_at(nodes, path).check is not None)


def _is_cleanup(step: StepView) -> bool:
    return step.call is not None and step.call.is_cleanup


def executed_handlers(scope: ReopenedScope) -> Iterator[tuple[str, str]]:
    """Yield (path, reason) for the failure handlers and `finally` steps that ran in a scope."""
    if scope.block is None:
        return
    if scope.is_async:
        ran = (step for step in scope.steps if step.started_at and step.kind not in EFFECT_FREE_KINDS)
        yield from ((step.path, "cleanup") for step in ran if _is_cleanup(step))
        return
    steps = {step.node: step for step in scope.steps}
    failed = {name for name, step in steps.items() if step.status in BAD}
    reasons = {catch.to: "catch" for node in scope.block.nodes for catch in node.catch}
    reasons |= {node.name: "finally" for node in scope.block.finals}
    # In dependency order, because a node that follows only handlers is part of the handling, and inherits a reason.
    for node in (*topological_order(scope.block.nodes), *scope.block.finals):
        reads = failed.intersection(node.after)
        if reads or (node.join in ("all_done", "any_failed") and failed.intersection(node.needs)):
            reasons.setdefault(node.name, "after a failure")
        elif node.needs and all(dependency in reasons for dependency in node.needs):
            reasons.setdefault(node.name, reasons[node.needs[0]])
        if (step := steps.get(node.name)) is None:
            continue  # It is excluded from the run.
        if node.name in reasons and step.started_at and step.status != "skipped" and node.kind not in EFFECT_FREE_KINDS:
            yield step.path, reasons[node.name]


def possibly_undone(view: RunView, scopes: Sequence[ReopenedScope]) -> tuple[dict[str, str], list[str]]:
    """Return the handlers that ran, with reasons, and the kept steps whose effects they may have reversed."""
    ran = {path: reason for scope in scopes for path, reason in executed_handlers(scope)}
    retained = [
        step
        for scope in scopes
        for step in scope.kept
        if step.status == "succeeded" and step.kind not in EFFECT_FREE_KINDS and not _is_internal(step)
    ]
    near = {path.rpartition("/")[0] for path in ran}  # the handlers' scopes
    paths = [step.path for step in retained] if ran else []
    paths = [path for path in paths if path.rpartition("/")[0] in near] or paths
    half = partially_undone(view, scopes)
    return ran | dict.fromkeys(half, "cancelled"), list(dict.fromkeys([*half.values(), *paths]))


def check_retry(view: RunView, path: str | None) -> None:
    """Raise RunConflict if there is nothing to retry.

    An unfinished run needs a parked step and no uncertain one, and a successful run needs a `path`. The other
    conditions only choose the most specific hint.
    """
    if view.is_parked_by_exception:
        return
    if view.status not in FINAL:
        if uncertain := next((step.path for step in walk_steps(view.steps) if step.status == "uncertain"), None):
            hint = f"resolve it with `graft resolve {quote(f'{view.run_id}/{uncertain}')} --did`, or `--did-not`"
            raise RunConflict(f"the outcome of {uncertain} is uncertain", hint=hint)
        parked = [step.path for step in parked_steps(view) if path in (None, step.path)]
        if not parked and path is not None:
            hint = f"see `graft show {view.run_id}`; only steps that gave up can be retried before the run finishes"
            raise RunConflict(f"{path} of run {view.run_id} is not waiting for a retry", hint=hint)
        if not parked and view.awaited_run:
            hint = f"it waits for run {view.awaited_run}: see `graft explain {view.run_id}`"
            raise RunConflict(f"run {view.run_id} has not finished", hint=hint)
        if not parked and view.failure_warning:
            hint = f"retry it once its other steps have finished, or after `graft cancel {view.run_id}`"
            raise RunConflict(f"run {view.run_id} has not finished", hint=hint)
        if not parked:
            raise RunConflict(f"run {view.run_id} has not finished", hint=f"`graft resume {view.run_id}` continues it")
    if path is None and view.status == "succeeded":
        failed = [f"--from {quote(error.node)}" for error in tolerated_errors(view)][:MAX_SUGGESTIONS]
        what = f"{', '.join(failed)} (tolerated failures)" if failed else "--from NODE"
        raise RunConflict(f"run {view.run_id} succeeded", hint=f"name a step to rerun from: {what}")


def describe_retry(view: RunView, path: str | None, effect: RetryEffect) -> list[str]:
    """Describe a retry for the terminal. Raises RunConflict if there is nothing to retry."""
    check_retry(view, path)
    if view.is_parked_by_exception:
        return [f"retry {view.run_id} ({view.name}): continues from {path or 'the exception'}"]
    if view.status not in FINAL:
        # Retrying an unfinished run only continues its parked steps, so there is no new generation to describe.
        waiting = [step for step in parked_steps(view) if path in (None, step.path)]
        actions = []
        if parked := [step.path for step in waiting if step.reason != AWAITS_THREAD]:
            actions.append(f"resets the attempts of {join_names(parked)}")
        if held := [step.path for step in waiting if step.reason == AWAITS_THREAD]:
            actions.append(f"starts {join_names(held)}, although a thread may still be running")
        return [f"retry {view.run_id} ({view.name}): {'; '.join(actions)}"]

    scopes = list(reopened_scopes(view, effect))
    root = scopes[0]
    undone = undone_steps(view.steps)
    rerun = [step for step in _rerun_steps(root) if not step.is_confirmed]
    lines = [
        f"retry {view.run_id} ({view.name}), generation {view.generation + 1}",
        f"  runs again: {join_names([_describe_rerun(step, path, root, undone) for step in rerun]) or 'nothing'}",
        *_inside_lines(root, _rerun_and_kept(view, effect, scopes)[0]),
    ]
    if effect.open_ended:
        lines.append(f"  further steps are known only once these run: {join_names(effect.open_ended)}")
    if not effect.generation:
        lines.append(f"  {OLD_SERVER}")
    if effect.children:
        lines.append(f"  also retries these runs, when it awaits them: {join_names(effect.children)}")

    # These calls are kept only on a condition, so they are listed apart from the other kept steps.
    later = effect.kept_later
    if kept := [step.path for step in root.kept if step.path not in later and not _is_internal(step)]:
        lines.append(f"  keeps: {join_names(kept)}")
    if later:
        lines.append(f"  keeps, if called again with equal arguments: {join_names(later)}")
        lines.append("    these followed the failure; to rerun them too, use --from with the step that failed")
    if confirmed := _confirmed_steps(scopes):
        lines.append(f"  took effect, so its recorded result is used: {join_names(confirmed)}")
    if calls := _calls_of_other_runs(scopes):
        lines.append(f"  with equal arguments, uses the same run and sends nothing again: {join_names(calls)}")

    nodes = run_nodes(view)
    once = sorted(at_most_once_reruns(view, scopes))
    if checked := [name for name in once if node_at(nodes, name).check is not None]:
        lines.append(f"  may run only once, so its `check` runs first: {join_names(checked)}")
    if failed := _failed_with_checks(view, scopes):
        lines.append(f"  may run only once, so its `check` runs first unless it had no effect: {join_names(failed)}")
    if unchecked := [name for name in once if node_at(nodes, name).check is None]:
        lines.append(f"  may run only once, so it needs `graft resolve` first: {join_names(unchecked)}")

    if not effect.refusal:
        lines += _handlers_warning(view, scopes)
    return lines


def _confirmed_steps(scopes: Sequence[ReopenedScope]) -> list[str]:
    """Return the paths of the steps that succeed with their recorded results instead of running again."""
    return [step.path for scope in scopes for step in scope.steps if step.is_confirmed and step.path in scope.rerun]


def _calls_of_other_runs(scopes: Sequence[ReopenedScope]) -> list[str]:
    """Return the paths of the steps that run again, although a retry does not undo their effect on another run."""
    return [step.path for scope in scopes for step in scope.steps if step.other_run and step.path in scope.rerun]


def _inside_lines(root: ReopenedScope, rerun: Sequence[str]) -> Iterator[str]:
    """List the steps that run inside each partially rerun map, group or sub-flow."""
    for step in [step for step in root.steps if step.path in root.inside][:MAX_LISTED]:
        if paths := [path for path in rerun if is_in_step(path, step.path)]:
            yield f"    in {step.path}: {join_names(paths)}"


def _handlers_warning(view: RunView, scopes: list[ReopenedScope]) -> list[str]:
    """Warn that a `finally` step, a handler or a cancelled undo may have reversed a kept step."""
    ran, undone = possibly_undone(view, scopes)
    if not undone:
        return []
    return [
        f"  handlers that ran: {join_names([f'{path} ({reason})' for path, reason in ran.items()])}",
        "    they may have reversed a kept step; to rerun it, use one of:",
        *(f"      --from {quote(path)}" for path in undone[:MAX_SUGGESTIONS]),
    ]


def _rerun_steps(root: ReopenedScope) -> list[StepView]:
    """Return the top-level steps that rerun, excluding undos."""
    return [step for step in root.steps if root.is_opened(step) and not _is_internal(step)]


def _is_internal(step: StepView) -> bool:
    """Return whether a step only validates a param, and is not the reason for the retry."""
    return is_validator(step.node) and step.status not in BAD


def _describe_rerun(step: StepView, path: str | None, root: ReopenedScope, undone: Sequence[str]) -> str:
    within = (step.path + "/", step.path + "[")
    if path is not None and path.startswith(within):
        return f"{step.path} (from {path})"
    if step.path in root.inside:
        was_undone = any(other.startswith(within) for other in undone)
        if step.status == "succeeded" and not was_undone:
            return f"{step.path} (its stale steps)"
        return f"{step.path} (its {'failed or undone' if was_undone else 'unsuccessful'} steps)"
    if root.is_async and step.call is None and step.node == FUNCTION_NAME:
        return f"{step.path} (replaying the kept calls)"
    return f"{step.path} (unless it is skipped again)" if root.may_skip_again(step) else step.path


@frozen
class RetryPreview:
    """The effect of a retry. Each list has the first 200 step paths; a scope stands for all steps inside it.

    Attributes:
        generation: The generation that the run will have.
        current_generation: The one that it has. Pass it to the retry, which is a conflict if the run has moved on.
        digest: The name of this plan. Pass it to the retry, which is a conflict if it would do anything else.
        rerun: The steps that run, unless a condition skips them.
        open_ended: The maps, loops and async flows whose further steps cannot be known before they run.
        refusal: The reason why the retry needs `force`, or "".
        stale: A description of each stale node that stops the retry until `on_stale` is given.
        can_rerun_stale: False if only `keep` settles those, or a rerun from the step.
        kept: The steps whose results are kept.
        removed: The nodes that an upgrade drops, with their results.
        version: The deployed version that the retry would use, if it is a stored one.
        run_version: The one that the run uses now, likewise.
        current_version: The current version of the flow, if it is deployed.
        children: The ids of the first 200 failed descendants that are retried too, once their parents await them.
        changed_variables: The names of the environment variables that would differ from those that the run has had.
    """

    generation: int
    rerun: list[str]
    rerun_count: int
    kept: list[str]
    kept_count: int
    warnings: list[str]
    removed: list[str] = Factory(list)
    flow: str = ""
    version: int | None = None
    run_version: int | None = None
    current_version: int | None = None
    children: list[str] = Factory(list)
    children_count: int = 0
    changed_variables: list[str] = Factory(list)
    current_generation: int = 0
    open_ended: list[str] = Factory(list)
    refusal: str = ""
    stale: list[str] = Factory(list)
    can_rerun_stale: bool = True
    digest: str = ""


async def read_for_retry(reader: RunReader, run_id: str, path: str | None) -> RunView:
    """Return a run that includes the step at `path`. Raises UnknownRun."""
    view = await reader.get(run_id, summarize=True)
    if path is not None and not _has_step(view, path):
        context = await reader.get(run_id, around=path, summarize=True)  # `view` omits old loop iterations
        if not _has_step(context, path):
            raise unknown_step(f"run {run_id} has no step {path[:200]}")
        steps, templates = _merge(view.steps, context.steps), view.templates + context.templates
        view = evolve(view, steps=steps, added=view.added + context.added, templates=templates)
    return view


async def preview_retry(
    reader: RunReader, view: RunView, path: str | None, effect: RetryEffect, changes: Sequence[NodeEffect] | None = None
) -> RetryPreview:
    """Describe a retry from `path`. `changes` is what an upgrade does to each node, if the retry is one."""
    removed = [node.path for node in changes or () if node.kind == "gone"]
    warnings: list[str] = []
    generation = view.generation + 1
    if view.status in FINAL:
        scopes = list(reopened_scopes(view, effect))
        rerun, kept = _rerun_and_kept(view, effect, scopes)
        warnings += _warnings(view, scopes, effect)
    else:
        restarted = [node.path for node in changes or () if node.kind in ("rerun", "new")]
        restarted += effect.rerun if changes is None else ()
        parked = (step.path for step in parked_steps(view) if path in (None, step.path))
        rerun = [*(step for step in parked if not any(is_in_step(step, node) for node in restarted)), *restarted]
        kept = []
        if changes is None:
            warnings += map(as_sentence, await read_rewind_warnings(reader, view, path))
            if not effect.rerun:  # Only an upgrade starts a new generation in an unfinished run.
                generation = view.generation
    if removed:
        rerun = [step for step in rerun if not any(is_in_step(plan_path(step), node) for node in removed)]
    return RetryPreview(
        generation,
        rerun[:MAX_PATHS],
        len(rerun),
        kept[:MAX_PATHS],
        len(kept),
        warnings,
        removed[:MAX_PATHS],
        children=list(effect.children[:MAX_PATHS]),
        children_count=len(effect.children),
        current_generation=view.generation,
        open_ended=list(effect.open_ended[:MAX_PATHS]),
        refusal=effect.refusal,
    )


def _rerun_and_kept(view: RunView, effect: RetryEffect, scopes: Sequence[ReopenedScope]) -> tuple[list[str], list[str]]:
    """Return the paths that run and those that are kept, in the run's order. A scope stands for its steps."""
    shown = {step.path for step in walk_steps(view.steps)}
    # A view lacks the items that never started, old iterations, and the nodes that an upgrade adds.
    unlisted: dict[str, list[str]] = {}
    for path in (*effect.rerun, *effect.unstarted):
        if path not in shown:
            unlisted.setdefault(path.rpartition("[" if path.endswith("]") else "/")[0], []).append(path)
    confirmed = set(_confirmed_steps(scopes))
    restarted = {path for scope in scopes for path in scope.rerun} - confirmed
    retained = {step.path for scope in scopes for step in scope.kept} | confirmed
    reopened = set(effect.reopened)
    rerun: list[str] = []
    kept: list[str] = []

    def visit(steps: tuple[StepView, ...], parent: str) -> None:
        for step in steps:
            if step.path in reopened:
                visit(step.children, step.path)
            elif step.path in restarted and not _is_internal(step):
                rerun.append(step.path)
            elif step.path in retained and not _is_internal(step):
                kept.append(step.path)
        rerun.extend(unlisted.get(parent, ()))

    visit(view.steps, "")
    return rerun, kept


def _has_step(view: RunView, path: str) -> bool:
    return any(step.path == path for step in walk_steps(view.steps))


def _merge(steps: tuple[StepView, ...], context: tuple[StepView, ...]) -> tuple[StepView, ...]:
    """Add the old iterations that only `context` has."""
    extra = {step.path: step for step in context}
    merged = [
        evolve(step, children=_merge(step.children, extra.pop(step.path).children)) if step.path in extra else step
        for step in steps
    ]
    return (*extra.values(), *merged)


def _warnings(view: RunView, scopes: Sequence[ReopenedScope], effect: RetryEffect) -> Iterator[str]:
    nodes, once = run_nodes(view), sorted(at_most_once_reruns(view, scopes))
    if checked := [path for path in once if node_at(nodes, path).check is not None]:
        yield f"{join_names(checked)} may run only once, so a check runs first."
    if failed := _failed_with_checks(view, scopes):
        yield f"{join_names(failed)} may run only once, so a check runs first unless the error rules out an effect."
    if unchecked := [path for path in once if node_at(nodes, path).check is None]:
        yield f"{join_names(unchecked)} may run only once, and will wait to be resolved."
    handlers, undone = possibly_undone(view, scopes)
    if undone and not effect.refusal:
        yield f"{join_names(list(handlers))} may have reversed {join_names(undone)}, which will not run again."
    yield from map(as_sentence, rewind_warnings(view, effect))
    if effect.kept_later:
        yield (
            f"These steps followed the failure, and keep their results if they are called again with equal arguments: "
            f"{join_names(effect.kept_later)}. To rerun them too, rerun from the step that failed."
        )
    if calls := _calls_of_other_runs(scopes):
        yield f"With equal arguments, these steps use the same run and send nothing again: {join_names(calls)}."
    if not effect.generation:
        yield as_sentence(OLD_SERVER)


def as_sentence(text: str) -> str:
    return f"{text[0].upper()}{text[1:]}."
