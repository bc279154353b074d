"""The footprints and state updates behind the results of a run, and how they travel to a run that reuses those.

A run that `--from` or `--only` starts *inherits* the records of the steps that computed its reused results, including
their ancestors. It can therefore be checked, retried and reused in turn, even after its source has been removed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import attrs
import msgspec
import trio
from attrs import frozen

from graft.api.inspection import FootprintQuery, StepFootprint
from graft.api.protocol import RunReader
from graft.api.runs import RunView, StepView, is_in_step
from graft.api.starts import MAX_INHERITED_BYTES
from graft.errors import UsageError
from graft.plan import Plan
from graft.plan.migration import definition
from graft.plan.state import validate_update
from graft.statuses import NOT_SELECTED, REUSED
from graft.use_cases.explanations.outline import plan_path, root_name, walk_nodes
from graft.worker.cache.footprints import Inheritance, Record
from graft.worker.cache.values import digest_of


@frozen
class RunRecords:
    """The records of one run.

    Attributes:
        footprints: Those of its finished steps and the inherited ones, each with the step that holds its result.
        unfinished: Those of attempts whose steps have not finished. They only account for changes.
        updates: The steps that have updated the flow's state, in order.
        inherited_definitions: For the reused and excluded root nodes. None if the run has inherited nothing.
        changed_variables: As in `FootprintSlice`.
    """

    run: RunView
    footprints: list[tuple[str, Record]]
    unfinished: list[Record]
    updates: list[StepFootprint]
    inherited_definitions: dict[str, bytes] | None
    changed_variables: tuple[str, ...] = ()

    def changed_definitions(self, plan: Plan, roots: Collection[str]) -> list[str]:
        """Return the root nodes whose results were computed by another definition than the one in `plan`."""
        names = [node.name for node in plan.root.nodes if node.name in roots]
        return [name for name in names if self._definition(name) != _definition_digest(plan, name)]

    def _definition(self, root: str) -> bytes:
        return (self.inherited_definitions or {}).get(root) or _definition_digest(self.run.plan, root)

    def bequeath(self, roots: Collection[str], items: Collection[str]) -> bytes:
        """Return the `Start.inherited` of a run that builds on the results of these root nodes and map items."""
        records: dict[tuple[str, bytes], Record] = {}
        for _, record in self.footprints:
            if root_name(record.path) in roots:
                # The items of a map often have equal footprints, and here they rerun only together.
                records.setdefault((plan_path(record.path), record.footprint), record)
            elif record.path.partition("/")[0] in items:
                records[record.path, record.footprint] = record
        definitions = {root: self._definition(root) for root in sorted(roots)}
        data = msgspec.msgpack.encode(Inheritance(tuple(records.values()), definitions))
        # Without records, the files are compared by their timestamps.
        return data if len(data) <= MAX_INHERITED_BYTES else msgspec.msgpack.encode(Inheritance((), definitions))


async def read_records(source: RunReader, run: RunView) -> RunRecords:
    """Read the records of a run. One from before cluster version 15 has no footprints."""
    pages = [await source.inspect(FootprintQuery(run.run_id))]
    while pages[-1].next is not None:
        pages.append(await source.inspect(FootprintQuery(run.run_id, pages[-1].next)))
    steps = [step for page in pages for step in page.steps]

    footprints: list[tuple[str, Record]] = []
    unfinished: list[Record] = []
    for step in steps:
        if step.footprint:
            record = Record(step.path, step.footprint, step.started_at, step.ended_at)
            if step.ended_at:
                footprints.append((step.path, record))
            else:
                unfinished.append(record)
    definitions = None
    with suppress(msgspec.DecodeError):
        inheritance = msgspec.msgpack.decode(pages[0].inherited, type=Inheritance)
        # A step that has run since has its own records.
        heirs = {step.path for step in _top_steps(run) if step.reason in (REUSED, NOT_SELECTED)}
        for record in inheritance.records:
            candidates = (root_name(record.path), record.path.partition("/")[0])
            footprints += ((heir, record) for heir in dict.fromkeys(candidates) if heir in heirs)
        definitions = {name: digest for name, digest in inheritance.definitions.items() if name in heirs}
    updates = sorted((step for step in steps if step.update), key=lambda step: step.update_number)
    return RunRecords(run, footprints, unfinished, updates, definitions, pages[0].changed_variables)


def step_directories(plan: Plan, base: Path) -> dict[str, Path]:
    """Return the directory of each node's flow, by the node's path."""
    return {path: base / directory for path, _, directory in walk_nodes(plan, plan.root)}


def step_directory(directories: Mapping[str, Path], record: Record, base: Path) -> Path:
    """Return the directory of a step's flow. A node that was added at run time has that of its parent."""
    path = plan_path(record.path)
    while path and path not in directories:
        path = path.rpartition("/")[0]
    return directories.get(path, base)


def _top_steps(run: RunView) -> Iterator[StepView]:
    for step in run.steps:
        yield step
        if step.map_total is not None:
            yield from step.children


def state_updates(records: RunRecords, plan: Plan, roots: Collection[str], items: Collection[str]) -> dict[str, Any]:
    """Return the `Start.given_updates` of a run that builds on the results of these root nodes and map items.

    Raises UsageError if the state of that run would lack an update.
    """
    run = records.run
    if not run.plan.root.state:
        return {}
    inherits = any(step.reason == REUSED and root_name(step.path) in roots for step in run.steps)
    if inherits and records.inherited_definitions is None:
        raise _lost_state(run, "it has no record of the updates that the reused steps made")
    by_node: dict[str, list[Any]] = {}
    for step in records.updates:
        name = root_name(step.path)
        if name in roots:
            update = msgspec.json.decode(step.update)
            # A node takes the place of its last update, which follows all updates of its ancestors.
            by_node[name] = by_node.pop(name, [])
            by_node[name] += update if isinstance(update, list) else [update]
        elif any(is_in_step(step.path, item) for item in items):
            raise _lost_state(run, f"the update that {step.path} made cannot be carried over without its whole map")
    for name, updates in by_node.items():
        for update in updates:
            for problem in validate_update(plan.root.state, update):
                raise _lost_state(run, f"an update that {name} made does not match the flow any more: {problem}")
    if len(msgspec.json.encode(by_node)) > MAX_INHERITED_BYTES:
        raise _lost_state(run, f"the updates of the reused steps exceed {MAX_INHERITED_BYTES} bytes")
    return by_node


def _lost_state(run: RunView, reason: str) -> UsageError:
    return UsageError(
        f"the flow's state cannot be taken from run {run.run_id}: {reason}",
        hint="rerun within the original run, with `graft retry RUN --from STEP`, or run the whole flow",
    )


def _definition_digest(plan: Plan, root: str) -> bytes:
    """Return a digest of a root node's definition, or nothing if the plan lacks the node."""
    node = next((node for node in plan.root.nodes if node.name == root), None)
    return b"" if node is None else digest_of(_without_defaults(definition(plan, node)))


def _without_defaults(value: Any) -> Any:
    """Convert a definition to JSON data that stays the same when a later release adds a field to its records."""
    if attrs.has(type(value)):
        fields = ((field, getattr(value, field.name)) for field in attrs.fields(type(value)) if field.eq)
        return {field.name: _without_defaults(part) for field, part in fields if part != field.default}
    return list(map(_without_defaults, value)) if isinstance(value, (list, tuple)) else value


async def off_loop[T](work: Callable[[], T]) -> T:
    """Run blocking work in a thread, unless the caller reads a data directory without an event loop."""
    return await trio.to_thread.run_sync(work, abandon_on_cancel=True) if trio.lowlevel.in_trio_run() else work()
