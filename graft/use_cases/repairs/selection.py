"""Partial runs: `--up-to NODE`, and `--from NODE` and `--only NODE`, which reuse the results of an earlier run.

All reused results come from a single run (`graft.use_cases.repairs.previous_run`). The nodes that produced them, their
code and any required output files must be unchanged. As in a retry, `--from` reruns a stale node with its dependents if
all of them are cached or pure (`graft.use_cases.repairs.stale_steps`). `--only` never adds a node.

NODE is a top-level node, because groups, sub-flows and maps run as a whole. The exception is a map with `each_key`:
`--from` can name one item, such as `pick[ord_7]`, and the other results are matched by key, not by position.

An undone result is never reused: `--from` reruns its step and the dependents, and `--only` is rejected.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from shlex import quote
from typing import Any

import attrs
from attrs import frozen

from graft.api.protocol import RunReader
from graft.api.repairs import RepairPreview, StaleCheck, digest_plan
from graft.api.runs import RunView, StepView
from graft.errors import UsageError
from graft.plan import Block, Node, Plan, plan_hash
from graft.plan.actions import GroupAction
from graft.plan.apps import split_app_base
from graft.plan.blocking import may_expire, read_waits
from graft.plan.calls import is_async
from graft.plan.partial_runs import isolate, names_read, whole_flow
from graft.plan.placement import required_anchors
from graft.plan.targets import omitted_nodes, with_targets
from graft.plan.validators import validated_params, validator_name
from graft.statuses import BAD, ITEM_EXPIRED, NEED_FAILED, NEED_UNANSWERED, NO_ANSWER, NOT_SELECTED
from graft.use_cases.explanations.outline import downstream_nodes, root_name, run_nodes, walk_nodes
from graft.use_cases.repairs.changes import FileChange, changed_nodes, changed_results
from graft.use_cases.repairs.previous_run import find_previous_run, find_undone, nodes_to_redo, undone_error
from graft.use_cases.repairs.reused_types import check_reused_types
from graft.use_cases.repairs.run_records import RunRecords, read_records, state_updates
from graft.use_cases.repairs.stale_steps import describe_changes, find_changes, may_rerun_unasked, stale_warnings
from graft.utilities.suggestions import closest
from graft.worker.files.left_files import KEEP_ADVICE

MAX_SHOWN_NODES = 8


@frozen
class Selection:
    """The part of a plan to run, and the results to reuse.

    `given` maps node names and item paths to reused results. Nodes in `excluded` are skipped, or with `--up-to` have
    already been removed from `plan`.
    """

    plan: Plan
    run: tuple[str, ...]
    given: dict[str, Any]
    excluded: tuple[str, ...]
    source: RunView | None  # the run that provides the results, if any are needed
    undone: tuple[str, ...] = ()  # steps that run again because `source` undid them
    warnings: tuple[str, ...] = ()
    given_updates: dict[str, Any] = attrs.Factory(dict)  # this and the next are as in `Start`
    inherited: bytes = b""
    stale: Sequence[FileChange] = ()  # the changes for which further nodes run

    @property
    def reused_summary(self) -> str:
        """A description of the reused nodes and items."""
        items = Counter(path.partition("[")[0] for path in self.given if "[" in path)
        names = [path for path in self.given if "[" not in path]
        names += [f"{count} item{'s' * (count != 1)} of {name}" for name, count in items.items()]
        return ", ".join(names) or "no node"

    @property
    def preview(self) -> RepairPreview:
        source = self.source and (self.source.run_id, self.source.started_at, self.source.generation)
        digest = digest_plan(plan_hash(self.plan), source, self.run, sorted(self.given), self.warnings)
        return RepairPreview(digest, self.run)

    def describe_stale(self) -> Iterator[str]:
        return (f"stale, so it runs again: {text}" for text in describe_changes(self.stale))


def select_targets(flow: Plan, targets: Sequence[str], given: Iterable[str] = ()) -> Selection:
    """Select the nodes for `--up-to`. Raises UsageError unless every target is a top-level node of a DAG.

    `given` names the params that the user has passed.
    """
    flow = whole_flow(flow)
    block = flow.root
    if is_async(block):
        raise UsageError(
            f"{flow.name} is an async flow, so it has no graph from which `--up-to` could select",
            hint="give the flow a param that makes it return early",
        )
    for name in targets:
        _check_target(flow, name)
    plan = with_targets(flow, targets, given)
    names = {node.name for node in block.nodes}
    omitted = omitted_nodes(plan, names)
    return Selection(plan, _ordered(block, names - omitted), {}, _ordered(block, omitted), None)


async def select(
    source: RunReader,
    plan: Plan,
    params: dict[str, Any],
    *,
    base: Path,
    from_node: str | None,
    only: str | None,
    accept_changed: bool,
    sees_files: bool,
    check: StaleCheck,
) -> Selection:
    """Select the nodes to run and fetch the results to reuse.

    `base` is the flow's directory or app base, and `sees_files` is true if the steps' files are on this machine. Raises
    UsageError if the node is unknown, no earlier run is suitable, or a reused node has changed without
    `accept_changed`.
    """
    path = from_node if from_node is not None else only
    assert path is not None
    block = plan.root
    if is_async(block):
        raise UsageError(
            f"{plan.name} is an async flow, so it has no graph from which `--from` or `--only` could select",
            hint=f"to rerun an earlier run from one of its steps: graft retry RUN --from {path}",
        )
    name = path.partition("[")[0] if only is None and _has_keys(block, path) else path
    _check_name(block, name, is_only=only is not None)
    is_item = name != path

    # Each node is `chosen` to run, `required` for its result, or in the `rest`, which the new run excludes.
    if only is not None:
        chosen = {name}
        required = _needs(block, name)
        plan = isolate(plan, name)
    else:
        chosen = {name} | downstream_nodes(block, name)
        required = {node.name for node in block.nodes} - chosen
    chosen, required = _with_validators(block, chosen, required, reuses_items=is_item)
    required -= omitted_nodes(plan, required)
    rest = {node.name for node in block.nodes} - chosen - required
    if not required and not is_item:  # Nothing is reused, so no earlier run has to exist.
        return Selection(plan, _ordered(block, chosen), {}, _ordered(block, rest), None)

    earlier = await find_previous_run(source, plan, base, params, required, {name} if is_item else set())
    items = _other_items(earlier, name, path) if is_item else []
    # These pass no result to the new run, but the required results were computed from theirs.
    indirect = {node for node in rest if name in downstream_nodes(block, node)}

    # An undone result is never reused. This comes before the checks for changes, which concern only what is reused.
    checked = required if accept_changed else required | indirect
    reused = [step for step in earlier.steps if step.path in checked]
    undone = await find_undone(source, earlier, [*reused, *items], accept_changed=accept_changed)
    if earlier.status == "succeeded":  # it undid only the losers of races, on which nothing depends
        rest = rest | undone
        required = required - undone
        undone = set()
    if undone and only is not None:
        raise undone_error(min(undone), earlier.run_id)
    redo = nodes_to_redo(earlier, block, undone & required, chosen)
    chosen = chosen | redo
    required = required - redo
    indirect = indirect - chosen

    is_app = split_app_base(str(base)) is not None  # Only its workers have its code and files.
    records = await read_records(source, earlier)
    item_paths = set() if name in redo else {item.path for item in items} - undone

    def remedy(node: str) -> str:
        # With `--only`, the user does not want the later nodes, and `node` may be outside the flow's `targets`.
        return f"--from {node}" if only is None else f"--up-to {name}"

    stale: list[FileChange] = []
    changes: list[FileChange] = []
    # A node that reruns no longer accounts for its changes to files, which can make further nodes stale.
    while not accept_changed:
        direct = _ordered(block, {*required, name} if item_paths else required)
        changes = await _find_changes(source, records, plan, base, check, direct, required | indirect, item_paths)
        certain = [change for change in changes if change.is_certain]
        if not certain:
            break
        roots = {root_name(change.node) for change in certain}
        added = roots.union(*(downstream_nodes(block, root) for root in roots))
        repeated = added & {*direct}
        if only is not None or not repeated >= roots or not _may_rerun_unasked(earlier, plan, repeated):
            raise _stale_error(earlier, block, [*stale, *certain], remedy)
        stale += certain
        chosen = chosen | repeated
        required = required - repeated
        item_paths = set() if name in repeated else item_paths
    sources = required | indirect
    if not accept_changed:
        await check_reused_types(source, earlier, plan, None if is_app else base, required, "--accept-changed")
    steps = {step.path: step for step in earlier.steps}
    required_steps = [steps[node] for node in _ordered(block, required)]
    _check_item_errors(earlier, plan, chosen, required_steps)
    _check_not_blocked(earlier, plan, chosen, required)

    results = await _read_results(source, earlier.run_id, required_steps, items, item_paths)
    if sees_files and not (accept_changed or is_app):
        _check_output_files(earlier, plan, base, results, chosen, remedy)
    skipped = {step.path for step in required_steps if step.status == "skipped"}
    return Selection(
        plan,
        _ordered(block, chosen),
        results,
        _ordered(block, rest | skipped),
        earlier,
        tuple(sorted(undone)),
        tuple(stale_warnings(changes, lambda step: remedy(root_name(step)))),
        state_updates(records, plan, sources, item_paths),
        records.bequeath(sources, item_paths),
        stale,
    )


async def _read_results(
    source: RunReader, run_id: str, steps: Sequence[StepView], items: Sequence[StepView], item_paths: set[str]
) -> dict[str, Any]:
    """Return the results of the `steps` that succeeded and of the `items` in `item_paths`, by path."""
    paths = [step.path for step in steps if step.status == "succeeded"]
    paths += [item.path for item in items if item.path in item_paths]
    return {path: await source.output(run_id, path) for path in paths}


def _with_validators(
    block: Block, chosen: set[str], required: set[str], *, reuses_items: bool
) -> tuple[set[str], set[str]]:
    """Reuse the validators if anything else is reused, so that all results come from the same params."""
    validators = {validator_name(param) for param in validated_params(block)} - chosen
    if required - validators or reuses_items:
        return chosen, required | validators
    return chosen | validators, set()


def check_anchors(selection: Selection) -> None:
    """Raise UsageError if a selected node has a required affinity rule about a reused one, whose member is unknown."""
    block, anchor_names = selection.plan.root, set[str]()
    others = {node.name: node for node in block.nodes if node.name in selection.given}
    waiting = [node for node in block.nodes if node.name in selection.run] + list(block.finals)
    for node in waiting:  # an anchor may itself have an anchor
        names = others.keys() & set(required_anchors(selection.plan, node))
        anchor_names |= names
        waiting += map(others.pop, names)
    if anchors := sorted(anchor_names, key=lambda name: (-len(downstream_nodes(block, name)), name)):  # upstream first
        raise UsageError(
            f"{', '.join(anchors)} must run too, because a required `affinity` cannot refer to a reused result",
            hint=f"start with --from {anchors[0]} or earlier, or use `graft retry RUN --from NODE` on the original run",
        )


def _has_keys(block: Block, path: str) -> bool:
    """Return whether `path` names an item of a map with `each_key`."""
    name, _, rest = path.partition("[")
    maps = (node.for_each for node in block.nodes if node.name == name)
    return rest.find("]") == len(rest) - 1 and any(spec is not None and spec.each_key is not None for spec in maps)


def _other_items(earlier: RunView, name: str, path: str) -> list[StepView]:
    """Return the items to reuse when `path` is rerun. Raises UsageError if the earlier run had no such item."""
    items = [item for step in earlier.steps if step.path == name for item in step.children]
    paths = [item.path for item in items]
    if path not in paths:
        hint = f"it had {', '.join(paths[:8])}" if paths else f"rerun the whole map with --from {name}"
        raise UsageError(f"there was no {path} in run {earlier.run_id}", hint=hint)
    return [item for item in items if item.status == "succeeded" and item.path != path]


async def _find_changes(
    source: RunReader,
    records: RunRecords,
    plan: Plan,
    base: Path,
    check: StaleCheck,
    direct: tuple[str, ...],
    sources: set[str],
    items: set[str],
) -> list[FileChange]:
    """Return the changes to the reused nodes and their inputs. Raises UsageError if those of an app cannot be known.

    `direct` has the nodes whose results or `items` the run gets, and `sources` all from which they were computed.
    """
    earlier = records.run
    nodes = changed_nodes(earlier.plan, plan, direct)
    has_app = any(map(split_app_base, (str(base), earlier.flow_base)))
    if has_app and direct and str(base) != earlier.flow_base:
        raise UsageError(
            f"run {earlier.run_id}, whose results would be reused, used another release, whose code may differ",
            hint="run the whole flow, or reuse the results anyway with --accept-changed",
        )

    def is_unused(path: str) -> bool:
        return root_name(path) in nodes or not (root_name(path) in sources or path.partition("/")[0] in items)

    edited = dict.fromkeys([*nodes, *records.changed_definitions(plan, sources)])
    changes = [] if has_app else await find_changes(source, earlier, records, base, check, is_unused)
    return [*map(FileChange.of_definition, edited), *changes]


def _may_rerun_unasked(earlier: RunView, plan: Plan, roots: set[str]) -> bool:
    """Return whether these root nodes have no effect, both as they ran and as they are now."""
    ran = roots - {step.path for step in earlier.steps if step.status == "skipped"}
    nodes = [*run_nodes(earlier).items(), *((path, node) for path, node, _ in walk_nodes(plan, plan.root))]
    return all(may_rerun_unasked(node) for path, node in nodes if root_name(path) in ran)


def _stale_error(earlier: RunView, block: Block, changes: list[FileChange], remedy: Callable[[str], str]) -> UsageError:
    edits = {root_name(change.node): change for change in changes}
    rerun = f"rerun with {remedy(_ordered(block, edits)[0])}"
    if lost := next((change for change in changes if change.other_run), None):
        return UsageError(
            f"{lost.text} {lost.event}, so the results of run {earlier.run_id} cannot be reused",
            hint=f"{rerun}. {KEEP_ADVICE.format('--accept-changed')}",
        )
    what = (attrs.evolve(change, node=name, step=name).text for name, change in edits.items())
    return UsageError(
        f"{' and '.join(what)} changed after run {earlier.run_id}, whose results would be reused",
        hint=f"{rerun}, or reuse the results anyway with --accept-changed",
    )


def _check_output_files(
    earlier: RunView, plan: Plan, base: Path, results: dict[str, Any], chosen: set[str], remedy: Callable[[str], str]
) -> None:
    """Raise UsageError if a selected node needs an output file that was modified or deleted."""
    needed = {dependency for name in chosen for dependency in _needs(plan.root, name)} & results.keys()
    for name in _ordered(plan.root, needed):
        for file, what in changed_results(plan, _node(plan.root, name), base, results[name]):
            raise UsageError(
                f"the file {file}, the result of {name} in run {earlier.run_id}, {what}",
                hint=f"recreate it with {remedy(name)}, or reuse the result anyway with --accept-changed",
            )


def _check_item_errors(earlier: RunView, plan: Plan, chosen: set[str], reused: list[StepView]) -> None:
    """Raise UsageError if a selected node reads the errors of a reused map, which are not carried over."""
    read = {name for node in plan.root.nodes if node.name in chosen for name in names_read(plan, node)}
    for step in reused:
        if f"{step.node}.errors" in read and any(item.status in BAD for item in step.children):
            raise UsageError(
                f"items of {step.node} failed in run {earlier.run_id}, and their errors cannot be reused",
                hint=f"rerun with --from {step.node}, or keep them with `graft retry {earlier.run_id} --from NODE`",
            )


def _check_not_blocked(earlier: RunView, plan: Plan, chosen: set[str], required: set[str]) -> None:
    """Raise UsageError if a chosen node is behind a failure or a missing answer, which the new run would not know."""
    reasons = {step.path: step.reason for step in earlier.steps}
    numbers = {node.name: number for number, node in enumerate((*plan.root.nodes, *plan.root.finals))}
    reads = read_waits(plan, plan.root, numbers)
    for node in plan.root.nodes:
        has_joined = reasons.get(node.name, NOT_SELECTED) not in (NOT_SELECTED, NEED_FAILED, NEED_UNANSWERED)
        if node.name not in chosen or has_joined or node.join in ("all_done", "any_failed"):
            continue
        for need in sorted(required.intersection(node.needs)):
            is_read = numbers[need] in reads.get(numbers[node.name], ())
            is_unanswered = reasons[need] in (NO_ANSWER, ITEM_EXPIRED) and not is_read
            if reasons[need] in (NEED_FAILED, NEED_UNANSWERED) or (
                is_unanswered and may_expire(_node(plan.root, need))
            ):
                cause = "a failure" if reasons[need] == NEED_FAILED else "a wait that timed out"
                raise UsageError(
                    f"{node.name} needs {need}, which {cause} has blocked in run {earlier.run_id}",
                    hint=f"run it with its dependencies: --up-to {node.name}",
                )


def _needs(block: Block, name: str) -> set[str]:
    node = _node(block, name)
    return set(node.needs) | set(node.after)


def _node(block: Block, name: str) -> Node:
    return next(node for node in block.nodes if node.name == name)


def _check_target(flow: Plan, name: str) -> None:
    """Raise UsageError unless `name` is a top-level node."""
    names = {node.name for node in flow.root.nodes}
    if name in names:
        return
    parts = name.replace(",", " ").split()
    if len(parts) > 1 and names.issuperset(parts):
        options = " ".join(f"--up-to {part}" for part in parts)
        raise UsageError("--up-to takes one node", hint=f"repeat the option: {options}")
    outer = name.partition("/")[0].partition("[")[0]
    if outer not in names:
        outer = next((node.name for node in flow.root.nodes if _contains(flow, node, outer)), outer)
    _check_name(flow.root, outer, is_only=False)
    raise UsageError(f"{name} is inside {outer}", hint=f"use --up-to {outer}, which runs it as a whole")


def _contains(flow: Plan, node: Node, name: str) -> bool:
    """Return whether `node` is a group that has a node called `name`, at any depth."""
    if not isinstance(node.action, GroupAction):
        return False
    return any(child.name == name or _contains(flow, child, name) for child in flow.blocks[node.action.block].nodes)


def _check_name(block: Block, name: str, *, is_only: bool) -> None:
    names = [node.name for node in block.nodes]
    if name in names:
        return
    if any(node.name == name for node in block.finals):
        raise UsageError(f"{name} is a `finally` node", hint="name another node; `finally` nodes always run after it")
    if "/" in name or "[" in name:
        hint = "name a top-level node; it runs as a whole"
        outer = name.partition("[")[0]
        if is_only and _has_keys(block, name):
            hint += f"; --from {quote(name)} runs this item and its dependents"
        elif not is_only and outer in names and _node(block, outer).for_each is not None and "/" not in name:
            hint += f", unless {outer} sets `each_key`"
        raise UsageError(f"{name} is inside another node", hint=hint)
    close = closest(name, names)
    shown = ", ".join(names[:MAX_SHOWN_NODES])
    if len(names) > MAX_SHOWN_NODES:
        shown += f" and {len(names) - MAX_SHOWN_NODES} more"
    hint = f"did you mean {close[0]}?" if close else f"it has {shown}"
    raise UsageError(f"the flow {block.name} has no node {name}", hint=hint)


def _ordered(block: Block, names: Iterable[str]) -> tuple[str, ...]:
    chosen = set(names)
    return tuple(node.name for node in block.nodes if node.name in chosen)
