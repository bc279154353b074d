"""Advice on deadlines that the work cannot meet.

A run that times out does not show how long it needed, so it is simulated again without its deadlines.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator

from attrs import evolve, frozen
from msgspec.structs import replace

from graft.engine import Happened
from graft.engine.records import NONE
from graft.formatting import duration
from graft.plan import Node, Plan
from graft.plan.pools import render_rate
from graft.plan.quantities import render_duration
from graft.plan.sim_settings import Mock, mock_table
from graft.sim.flow.advice import Advice
from graft.sim.flow.cluster import bootstrap_cluster
from graft.sim.flow.interfaces import FlowMember
from graft.sim.flow.steps import step_name
from graft.sim.flow.world import FlowResult, FlowTrial, FlowWorld, Scenario, quiet_members
from graft.statuses import FINAL

MIN_ROUNDS = 3  # a shorter queue is not worth a suggestion


@frozen
class _Limit:
    """A limit that admits `width` steps at a time or, for a rate limit, every `per_ms`."""

    label: str
    width: int
    per_ms: int = 0

    def total_ms(self, items: int, item_ms: float) -> float:
        """Estimate the time that the items take to pass."""
        if self.per_ms:
            return (items - 1) / self.width * self.per_ms + item_ms
        return math.ceil(items / self.width) * item_ms


class _TimedWorld(FlowWorld):
    """A simulation that times scopes and attempts, by run number and path. A run's own path is ""."""

    def __init__(self, scenario: Scenario, trial: FlowTrial) -> None:
        super().__init__(scenario, trial)
        for run in self.runs:  # their commands name the plan with deadlines
            run.start = evolve(run.start, command=replace(run.start.command, plan=scenario.cluster.graph.hash))
        self._since_us: dict[tuple[int, str], int] = {}
        self.took_ms: dict[tuple[int, str], int] = {}

    def _on_report(self, process: FlowMember, report: Happened) -> None:
        is_hook = process.orchestrator.values.run(report.run).caller
        for scope, ordinal, status, _, _ in () if is_hook else report.events:
            path = "" if (scope, ordinal) == (0, NONE) else process.orchestrator.paths.path(report.run, scope, ordinal)
            key = report.run, path
            if status == "running":
                self._since_us.setdefault(key, self.cluster.now_us)
            elif status in FINAL and key in self._since_us:
                self.took_ms[key] = (self.cluster.now_us - self._since_us[key]) // 1000
        super()._on_report(process, report)


def missed_deadline(scenario: Scenario, trial: FlowTrial) -> Advice | None:
    """Explain the first deadline that a trial's work exceeds, if any."""
    if not any(_deadline_ms(scenario, name) for name in ("", *scenario.planned)):
        return None
    cluster = bootstrap_cluster(_without_deadlines(scenario.cluster.graph.plan), scenario.cluster.setup)
    with quiet_members():
        world = _TimedWorld(evolve(scenario, cluster=cluster), trial)
        tasks = {step_name(path) for path in world.simulate().course.steps}
    spans = {key: took_ms for key, took_ms in world.took_ms.items() if _is_innermost(scenario, key[1])}
    for (run, path), took_ms in spans.items():
        scope = step_name(path)
        if (deadline_ms := _deadline_ms(scenario, scope)) is None or took_ms <= deadline_ms:
            continue
        durations: dict[str, list[int]] = {}
        for (other_run, other), item_ms in spans.items():
            if other_run == run and step_name(other) in tasks and (not path or other.startswith(f"{path}/")):
                durations.setdefault(step_name(other), []).append(item_ms)
        cause, remedy = _bottleneck(scenario, durations, took_ms)
        message = f"{_label(scope)} needs about {duration(took_ms)}, but its deadline is {render_duration(deadline_ms)}"
        return Advice("deadline", scope, message + cause, f"extend `timeout`{remedy}", key="timeout", is_warning=True)
    return None


def untested_deadlines(scenario: Scenario, baseline: FlowResult) -> Iterator[Advice]:
    """Yield the time available to each item of a long queue whose latency is unknown."""
    first_run = (path for path in baseline.course.steps if ":" not in path.partition("[")[0])
    queues = Counter((step_name(path), scope) for path in first_run for scope in _enclosing(path)[1:])
    advised = set[str]()
    for (name, scope), items in queues.items():
        mock, deadline_ms = scenario.simulation.mocks.get(name, Mock()), _deadline_ms(scenario, step_name(scope))
        is_timed = mock.latency_ms is not None or mock.recorded_ms
        if deadline_ms is None or is_timed or name in advised or name not in scenario.planned:
            continue
        limits = [limit for limit in _limits(scenario, name) if not limit.per_ms]
        if (limit := min(limits, key=lambda limit: limit.width, default=None)) is None:
            continue
        rounds, timeout_ms = math.ceil(items / limit.width), scenario.planned[name].node.timeout_ms
        if rounds >= MIN_ROUNDS and (timeout_ms is None or rounds * timeout_ms > deadline_ms):
            advised.add(name)
            message = (
                f"{_label(step_name(scope))} misses its {render_duration(deadline_ms)} deadline if `{name}` takes more "
                f"than {duration(deadline_ms // rounds)}: {items} items pass through {limit.label}"
            )
            fix = f'test it with real durations: use --from RUN, or {mock_table(name)} latency = "…"'
            yield Advice("deadline", step_name(scope), message, fix, key="timeout")


def _bottleneck(scenario: Scenario, durations: dict[str, list[int]], took_ms: int) -> tuple[str, str]:
    """Describe the step or limit that accounts for most of the time, and its remedy. Both are "" if none does."""
    slots = sum(count for _, count in scenario.cluster.setup.slots) * len(scenario.cluster.members)
    causes = [(took_ms / 2, "", "")]
    for name, times in durations.items():
        items, item_ms = len(times), sum(times) / len(times)
        causes.append((max(times), f": `{name}` takes {duration(max(times))}", ", or speed up that step"))
        remedies = dict.fromkeys(_limits(scenario, name), ", or raise that limit")
        remedies[_Limit(f"the {slots} simulated slots", slots)] = ", or simulate more --members"
        for limit, remedy in remedies.items():
            if items > limit.width:
                cause = f": {items} items of `{name}` take about {duration(item_ms)} each through {limit.label}"
                causes.append((limit.total_ms(items, item_ms), cause, remedy))
    return max(causes, key=lambda cause: cause[0])[1:]


def _limits(scenario: Scenario, name: str) -> Iterator[_Limit]:
    """Yield the pools and the `max_parallel` that restrict a step."""
    pools = {pool.name: pool for block in reversed(scenario.cluster.graph.plan.blocks) for pool in block.resources}
    nodes = [scenario.planned[scope].node for scope in _enclosing(name) if scope in scenario.planned]
    for pool, units in ((pools[used], units) for node in nodes for used, units in node.uses if used in pools):
        if width := pool.limit // units:
            yield _Limit(f"the pool `{pool.name}` ({width} at a time)", width)
        if pool.count:
            label = f"the pool `{pool.name}` ({render_rate(pool.count, pool.per_ms)})"
            yield _Limit(label, pool.count, pool.per_ms * units)
    widths = [node.for_each.max_parallel or 0 for node in nodes if node.for_each is not None]
    if widths and (width := math.prod(widths)):
        yield _Limit(f"`max_parallel` ({width} at a time)", width)


def _enclosing(path: str) -> list[str]:
    """Return a path and its ancestors, innermost first and ending with ""."""
    parts = path.split("/")
    return ["/".join(parts[:depth]) for depth in range(len(parts), -1, -1)]


def _is_innermost(scenario: Scenario, path: str) -> bool:
    """Return whether a step performs its node's action, rather than being the map or loop around it."""
    step = scenario.planned.get(step_name(path))
    return step is None or path.rpartition("/")[2].count("[") == len(step.node.layers)


def _deadline_ms(scenario: Scenario, scope: str) -> int | None:
    """Return the deadline of the run (""), a group or a sub-flow."""
    plan, step = scenario.cluster.graph.plan, scenario.planned.get(scope)
    if not scope:
        return plan.root.timeout_ms
    if step is None or (block := step.node.action.opens()) is None:
        return None
    return min(filter(None, (step.node.timeout_ms, plan.blocks[block].timeout_ms)), default=None)


def _without_deadlines(plan: Plan) -> Plan:
    def relax(nodes: Iterable[Node]) -> tuple[Node, ...]:
        return tuple(evolve(node, timeout_ms=None) if node.action.is_scope else node for node in nodes)

    blocks = [
        evolve(block, timeout_ms=None, nodes=relax(block.nodes), finals=relax(block.finals)) for block in plan.blocks
    ]
    return evolve(plan, blocks=tuple(blocks))


def _label(scope: str) -> str:
    return f"`{scope}`" if scope else "the run"
