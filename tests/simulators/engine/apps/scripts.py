"""Scripted async flows, whose activations are computed from a list of calls instead of a coroutine.

A script is a sequence of stages. The function starts all the calls of a stage, waits for all of them, and then raises
if one was unsuccessful. Like a real function on a new worker, it replays its whole journal in every activation.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

import msgspec
from attrs import evolve, field, frozen
from msgspec.structs import replace

from graft.engine.journal import Journal
from graft.engine.records import digest
from graft.plan import Block, Concurrency, ErrorRecord, Node, Plan, encode
from graft.plan.actions import PythonAction
from graft.plan.calls import EVENTS, FUNCTION_NAME, Activation, Call, NewCall
from graft.sim.rng import SplitMix
from graft.statuses import SUSPENDED
from tests.simulators.engine.plans import COMPUTED, POOLS, draw_calls, draw_flow_calls, without_check_delays


@frozen
class Stage:
    """Concurrent calls with unique names. If `is_optional`, the function catches their errors.

    `flows` has the block of each call that is a sub-flow, by its name.
    """

    calls: tuple[Node, ...]
    is_optional: bool
    flows: Mapping[str, Block] = field(factory=dict, hash=False)


class Report(NamedTuple):
    """The outcome of an activation."""

    status: str
    activation: Activation
    error: ErrorRecord | None = None


def draw_script(rng: SplitMix) -> tuple[Stage, ...]:
    calls = draw_calls(rng)
    flow_calls = draw_flow_calls(rng)
    flows = {node.name: block for node, block in flow_calls}
    index = rng.below(len(calls) + 1)
    calls[index:index] = [node for node, _ in flow_calls]
    stages = []
    while calls:
        count = rng.between(1, 3)
        stages.append(Stage(tuple(calls[:count]), is_optional=rng.chance(300), flows=flows))
        del calls[:count]
    if rng.chance(750):
        stages = [evolve(stage, calls=without_check_delays(stage.calls)) for stage in stages]
    return tuple(stages)


def as_async(plan: Plan) -> Plan:
    """Replace the steps of a plan with a function, and keep its hooks, timeout and concurrency."""
    function = Node(FUNCTION_NAME, PythonAction("m:flow", role="flow"))
    root = evolve(plan.root, nodes=(function,), finals=(), state=())
    if root.concurrency is None and len(plan.root.nodes) % 2:
        # Few plans have a key, so their runs would rarely compete with calls for one.
        root = evolve(
            root, concurrency=Concurrency(COMPUTED, rate=(2, 1000) if len(plan.root.nodes) % 4 == 1 else None)
        )
    return evolve(plan, blocks=(root,))


def activate(script: tuple[Stage, ...], journal: Journal, epoch: int, has_succeeded: Callable[[int], bool]) -> Report:
    """Replay a journal, and return what the function does next. `has_succeeded` takes the ordinal of a call."""
    ordinals = {journal.calls[ordinal].call.name: ordinal for ordinal in journal.order()}
    finished_at, stopped_at = _event_positions(journal)
    activation = Activation(epoch, consumed=len(journal.entries), seen=journal.events, seed=1)

    position = 1  # of the event that lets the next stage start
    for stage in script:
        recorded = [ordinals[node.name] for node in stage.calls if node.name in ordinals]
        missing = [node for node in stage.calls if node.name not in ordinals]
        running = [ordinal for ordinal in recorded if ordinal not in finished_at]
        if stopped_at and running:  # The function ends only once its calls have.
            return Report(SUSPENDED, _with_cancels(activation, journal, running, stopped_at))
        if stopped_at and missing:
            return Report("cancelled", activation)
        if missing or running:
            return Report(SUSPENDED, _with_calls(activation, stage, missing, position))

        position = max(finished_at[ordinal] for ordinal in recorded)
        if 0 < stopped_at < position:  # The stop arrived while it waited for this stage, whatever the outcomes are.
            return Report("cancelled", activation)
        failures = [finished_at[ordinal] for ordinal in recorded if not has_succeeded(ordinal)]
        if failures and not stage.is_optional:
            activation = replace(activation, failed_at=min(failures))
            return Report("failed", activation, ErrorRecord("python.E", "a call was unsuccessful"))
    return Report("succeeded", activation)


def made_by(report: Report, release: str) -> Report:
    """Mark the new calls of an activation with the release that has run it."""
    calls = tuple(replace(new, call=replace(new.call, release=release)) for new in report.activation.calls)
    return report._replace(activation=replace(report.activation, calls=calls))


def _event_positions(journal: Journal) -> tuple[dict[int, int], int]:
    """Return the position of each call's finish by its ordinal, and that of the first stop, or 0. They count from 1."""
    events = list(enumerate((entry for entry in journal.entries if entry.kind in EVENTS), start=1))
    finished_at = {event.ordinal: position for position, event in events if event.kind == "finish"}
    stopped_at = next((position for position, event in events if event.kind == "stop"), 0)
    return finished_at, stopped_at


def _with_cancels(activation: Activation, journal: Journal, running: list[int], position: int) -> Activation:
    """Cancel the running calls that no earlier activation has cancelled."""
    cancelled = {entry.ordinal for entry in journal.entries if entry.kind == "cancel"}
    return replace(activation, cancels=tuple((ordinal, position) for ordinal in running if ordinal not in cancelled))


def _with_calls(activation: Activation, stage: Stage, nodes: list[Node], position: int) -> Activation:
    templates = {}
    calls = []
    for node in nodes:
        blocks = [Block("flow", "p", (node,), resources=POOLS)]
        if node.name in stage.flows:
            blocks.append(stage.flows[node.name])
        template = encode(Plan("p", tuple(blocks)))
        number = digest(template) >> 2
        templates[number] = msgspec.Raw(template)
        calls.append(NewCall(Call(node.name, digest=0, template=number, cause=position, unwinds=0)))
    return replace(activation, templates=templates, calls=tuple(calls))
