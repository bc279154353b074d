"""The ready queue: ordered by priority, then round-robin over flows, then over the runs of a flow.

The next step is the oldest one of the least recently served run of the least recently served flow. A flow with a huge
backlog therefore delays another by only one step. Start-time fair queueing (Goyal 1996) was rejected because a flow
that is blocked on a pool accumulates unbounded credit.

If the flow has runs with a tenant in that step's line, the slot goes to the tenant whose turn it is there instead
(`graft.engine.scheduler.tenants`).

To prevent starvation, one start in `AGING_INTERVAL` ignores priority and goes to the least recently served run,
provided that at least `STARVATION_THRESHOLD` steps were queued or started since.

Service times are sequence numbers stored in the run and flow records. Before `FAIR_RULES`, the queue is FIFO.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator, Mapping, Set
from typing import Final

import msgspec

from graft.engine.graph import QueueLine, Requirements, Uses
from graft.engine.records import Flow, Spread
from graft.engine.scheduler.ordered import Ordered
from graft.engine.scheduler.placement import Eligibility
from graft.engine.scheduler.queue import ReadyQueue
from graft.engine.scheduler.tenants import TenantRing, last_served, tenant_number
from graft.ids import StepKey
from graft.plan.quantities import Amounts

AGING_INTERVAL: Final = 16
STARVATION_THRESHOLD: Final = 100
_GOLDEN: Final = 0x9E3779B1  # gives a Weyl sequence that is uniform for any stride
_MASK: Final = 0xFFFFFFFF

SlotClass = tuple[str, Eligibility, Amounts]
"""A node kind, its eligible members and its resource needs. All lines of a class have a free member, or none do."""


def is_aging_start(number: int) -> bool:
    """Return whether the start with this sequence number ignores priority. Hashing avoids bias from regular strides."""
    return (number * _GOLDEN & _MASK) * AGING_INTERVAL <= _MASK


class Rank(msgspec.Struct, frozen=True):
    """A queued step's priority, flow and run, and when each of the latter was last served."""

    priority: int = 0
    flow: str = ""
    run: int = 0
    flow_served: int = 0
    run_served: int = 0
    tenant: str = ""

    @property
    def at_level(self) -> tuple[int, int]:
        return self.priority, self.run


_Heads = Ordered[int, None]
"""A run's lines, ordered by the position of its first step in each."""


class _Flow:
    """A flow's queued runs in the order of their last service: all of them, and those of each line."""

    def __init__(self) -> None:
        self.runs: Ordered[int, _Heads] = Ordered()
        self.lines: dict[int, Ordered[int, None]] = {}
        self.rings: dict[int, TenantRing] = {}  # by line

    def join_line(self, line: int, run: int, tenant: str) -> None:
        if line not in self.lines:
            self.lines[line] = Ordered()
            self.rings[line] = TenantRing()
        served = self.runs.number(run)
        self.lines[line].put(run, None, served)
        self.rings[line].add(run, served, tenant_number(tenant))

    def leave_line(self, line: int, run: int) -> None:
        self.rings[line].remove(run, self.lines[line].number(run))
        self.lines[line].remove(run)
        if not self.lines[line]:
            del self.lines[line], self.rings[line]

    def first_run(self, lines: Set[int]) -> tuple[int, int]:
        """Return `(last served, run)` for the next run that has a step in `lines`. There must be one."""
        served, run = self.runs.first()
        if not self.runs[run].names().isdisjoint(lines):
            return served, run
        return min(self.lines[line].first() for line in self.lines.keys() & lines)

    def served(self, run: int, number: int) -> None:
        if (heads := self.runs.get(run)) is not None:
            self.runs.move(run, number)
            for line in heads.names():
                tenant = self.rings[line].remove(run, self.lines[line].number(run))
                self.rings[line].add(run, number, tenant)
                self.lines[line].move(run, number)


class _LineGroup:
    """The lines with the same requirements, and their slot class once it is known."""

    def __init__(self) -> None:
        self.lines: set[int] = set()
        self.slots: SlotClass | None = None


class _Bundle:
    """The lines with the same pool claims, and the pools that cannot satisfy them."""

    def __init__(self) -> None:
        self.lines: set[int] = set()
        self.short: set[str] = set()


def _interleaved[Name: (int, str)](index: int, name: Name, counts: list[tuple[Name, int]]) -> int:
    """Return the round-robin position of item `index` of `name`, given the queue lengths in service order."""
    position, is_before = index, True
    for other, count in counts:
        if other == name:
            is_before = False
        else:
            position += min(count, index + is_before)
    return position


class FairQueue:
    """An index of the steps waiting for a slot.

    Lines are numbered because hashing them is slow, and are dropped when empty. A claim is a line's use of one pool.
    The caller reports exhausted pools with `set_short`, for each pool in `changed`. Dispatch examines slot classes and
    bundles of claims, which are few, instead of individual lines.

    Most steps start in the entry that queues them, so a lone step is held in `only` and indexed on demand.
    """

    def __init__(self) -> None:
        self.only: tuple[QueueLine, StepKey, int, Rank] | None = None  # the lone queued step
        self.classes: dict[SlotClass, set[int]] = {}  # lines
        self.unclassified: dict[Requirements, None] = {}  # not classified yet
        self.claims: dict[str, dict[int, dict[Uses, None]]] = {}  # by pool and count: the bundles that have it
        self.changed: dict[str, None] = {}  # pools
        self.unblocked: set[int] = set()  # lines whose pool claims can be met
        self._groups: dict[Requirements, _LineGroup] = {}
        self._spreads: dict[Spread, dict[Requirements, None]] = {}
        self._bundles: dict[Uses, _Bundle] = {}
        self._numbers: dict[QueueLine, int] = {}
        self._lines: dict[int, QueueLine] = {}
        self._last = 0  # latest line number
        self._levels: dict[int, Ordered[str, _Flow]] = {}  # by priority
        self._steps: ReadyQueue[tuple[int, int, int], StepKey] = ReadyQueue()  # by line, priority and run
        self._ranks: dict[int, dict[tuple[int, str, int], None]] = {}  # priorities, flows and runs in a line
        self._lengths: dict[int, int] = {}  # by line

    # Insertion and removal

    def push(self, line: QueueLine, item: StepKey, position: int, rank: Rank) -> None:
        if self.only is None and not self._numbers:
            self.only = (line, item, position, rank)
        else:
            self.index_only()
            self._push(line, item, position, rank)

    def index_only(self) -> None:
        """Move `only` into the indexes."""
        if self.only is not None:
            only, self.only = self.only, None
            self._push(*only)

    def _push(self, line: QueueLine, item: StepKey, position: int, rank: Rank) -> None:
        number = self._numbers.get(line) or self._add_line(line)
        key = (number, rank.priority, rank.run)
        self._steps.push(key, item, position)
        self._lengths[number] += 1
        ranks = self._ranks[number]
        at = (rank.priority, rank.flow, rank.run)
        if at not in ranks:
            ranks[at] = None
            self._add_rank(number, rank, position)
        elif self._steps.head(key)[0] == position:
            self._heads(*at).move(number, position)

    def _add_line(self, line: QueueLine) -> int:
        self._last = number = self._last + 1
        self._numbers[line], self._lines[number] = number, line
        self._ranks[number] = {}
        self._lengths[number] = 0
        group = self._groups.get(line.requirements)
        if group is None:
            group = self._groups[line.requirements] = _LineGroup()
            self.unclassified[line.requirements] = None
            for spread in line.requirements.spreads:
                self._spreads.setdefault(spread, {})[line.requirements] = None
        group.lines.add(number)
        if group.slots is not None:
            self.classes[group.slots].add(number)
        bundle = self._bundles.get(line.uses) or self._add_bundle(line.uses)
        bundle.lines.add(number)
        if not bundle.short:
            self.unblocked.add(number)
        return number

    def _add_bundle(self, uses: Uses) -> _Bundle:
        for pool, count in uses:
            self.claims.setdefault(pool, {}).setdefault(count, {})[uses] = None
            self.changed[pool] = None
        bundle = self._bundles[uses] = _Bundle()
        return bundle

    def _add_rank(self, line: int, rank: Rank, position: int) -> None:
        level = self._levels.setdefault(rank.priority, Ordered())
        flow = level.get(rank.flow)
        if flow is None:
            flow = _Flow()
            level.put(rank.flow, flow, rank.flow_served)
        heads = flow.runs.get(rank.run)
        if heads is None:
            heads = Ordered()
            flow.runs.put(rank.run, heads, rank.run_served)
        heads.put(line, None, position)
        flow.join_line(line, rank.run, rank.tenant)

    def _heads(self, priority: int, flow: str, run: int) -> _Heads:
        flow_queue = self._levels[priority].get(flow)
        heads = None if flow_queue is None else flow_queue.runs.get(run)
        assert heads is not None, f"run {run} has no queued steps"
        return heads

    def discard(self, line: QueueLine, item: StepKey, rank: Rank) -> None:
        """Remove `item` from `line`, if present."""
        if self.only is not None:
            self.only = None if self.only[1] == item else self.only
            return
        number = self._numbers.get(line, 0)
        key = (number, rank.priority, rank.run)
        if self._steps.discard(key, item):
            self._lengths[number] -= 1
            self._update_head(number, rank.priority, rank.flow, rank.run)

    def _update_head(self, line: int, priority: int, flow: str, run: int) -> None:
        key = (line, priority, run)
        if self._steps.has_line(key):
            self._heads(priority, flow, run).move(line, self._steps.head(key)[0])
        else:
            self._drop_rank(line, priority, flow, run)

    def _drop_rank(self, line: int, priority: int, flow: str, run: int) -> None:
        level = self._levels[priority]
        flow_queue = level.get(flow)
        assert flow_queue is not None
        heads = self._heads(priority, flow, run)
        heads.remove(line)
        if not len(heads):
            flow_queue.runs.remove(run)
        flow_queue.leave_line(line, run)
        if not flow_queue.lines:
            level.remove(flow)
        if not len(level):
            del self._levels[priority]
        ranks = self._ranks[line]
        del ranks[priority, flow, run]
        if not ranks:
            self._drop_line(line)

    def _drop_line(self, number: int) -> None:
        line = self._lines.pop(number)
        del self._numbers[line], self._ranks[number], self._lengths[number]
        self.unblocked.discard(number)
        group, bundle = self._groups[line.requirements], self._bundles[line.uses]
        group.lines.remove(number)
        if group.slots is not None:
            self.classes[group.slots].remove(number)
            if not self.classes[group.slots]:
                del self.classes[group.slots]
        if not group.lines:
            del self._groups[line.requirements]
            self.unclassified.pop(line.requirements, None)
            for spread in line.requirements.spreads:
                del self._spreads[spread][line.requirements]
                if not self._spreads[spread]:
                    del self._spreads[spread]
        bundle.lines.remove(number)
        if not bundle.lines:
            self._drop_bundle(line.uses)

    def _drop_bundle(self, uses: Uses) -> None:
        del self._bundles[uses]
        for pool, count in uses:
            counts = self.claims[pool]
            del counts[count][uses]
            if not counts[count]:
                del counts[count]
            if not counts:
                del self.claims[pool]
                self.changed.pop(pool, None)

    def served(self, flow: str, run: int, number: int) -> None:
        """Record that a step of the run started with this sequence number."""
        for level in self._levels.values():
            flow_queue = level.get(flow)
            if flow_queue is not None:
                flow_queue.served(run, number)
                level.move(flow, number)

    def single_run_line(self) -> tuple[QueueLine, int] | None:
        """Return the line and the run if all queued steps share them and use no pool, as is typical of a map."""
        if len(self._numbers) != 1:
            return None
        ((number, ranks),) = self._ranks.items()
        line = self._lines[number]
        run = next(iter(ranks))[2]  # 0 before `FAIR_RULES`
        return (line, run) if run and len(ranks) == 1 and not line.uses else None

    def pop_single_run(self) -> Generator[StepKey]:
        """Pop the steps of `single_run_line` lazily. Do not push until the generator is closed."""
        ((number, ranks),) = self._ranks.items()
        ((priority, flow, run),) = ranks
        key = (number, priority, run)
        try:
            while self._steps.has_line(key):
                self._lengths[number] -= 1
                yield self._steps.pop(key)
        finally:
            self._update_head(number, priority, flow, run)

    # Placement

    def classify(self, requirements: Requirements, choice: Eligibility) -> None:
        """Record the eligible members for unclassified requirements."""
        del self.unclassified[requirements]
        group = self._groups[requirements]
        group.slots = (requirements.kind, choice, requirements.needs)
        self.classes.setdefault(group.slots, set()).update(group.lines)

    def forget_choices(self) -> None:
        """Invalidate the classification. Call this when a member or the minimum version changes."""
        self.classes.clear()
        self.unclassified = dict.fromkeys(self._groups)
        for group in self._groups.values():
            group.slots = None

    def spread_changed(self, spread: Spread) -> None:
        """Invalidate the classification of the lines that require `spread`."""
        for requirements in self._spreads.get(spread, ()):
            group = self._groups[requirements]
            if group.slots is not None:
                self.classes[group.slots] -= group.lines
                if not self.classes[group.slots]:
                    del self.classes[group.slots]
                group.slots = self.unclassified[requirements] = None

    # Pools

    def pool_changed(self, pool: str) -> None:
        if pool in self.claims:
            self.changed[pool] = None

    def set_short(self, pool: str, count: int, is_short: bool) -> None:
        """Record whether a pool has fewer than `count` units available."""
        for uses in self.claims[pool][count]:
            bundle = self._bundles[uses]
            if is_short:
                self.unblocked -= bundle.lines
                bundle.short.add(pool)
            elif pool in bundle.short:
                bundle.short.remove(pool)
                if not bundle.short:
                    self.unblocked |= bundle.lines

    # Selection

    def first_by_kind(self, lines: Set[int]) -> int:
        """Return the line whose node kind sorts first."""
        return min(lines, key=self._lines.__getitem__)

    def first(self, lines: Set[int], number: int, flows: Mapping[str, Flow]) -> tuple[QueueLine, StepKey]:
        """Return the next step among `lines` for the start with this sequence number."""
        best = None
        ignores_priority = self.has_priorities and is_aging_start(number)
        for priority in sorted(self._levels, reverse=True):
            candidate = self._first_of(priority, lines, flows)
            if candidate is None:
                continue
            served, position, *_ = candidate
            if best is None or (max(served, position) <= number - STARVATION_THRESHOLD and candidate[:2] < best[:2]):
                best = candidate
            if not ignores_priority:
                break
        assert best is not None, "these lines are empty"
        _, _, line, item = best
        return self._lines[line], item

    def _first_of(
        self, priority: int, lines: Set[int], flows: Mapping[str, Flow]
    ) -> tuple[int, int, int, StepKey] | None:
        """Return `(run last served, position, line, step)` for the next step of a priority.

        The first two are those of the run that has waited longest, even if another tenant has the turn.
        """
        for _, name, flow in self._levels[priority].in_order():
            if flow.lines.keys().isdisjoint(lines):
                continue
            served, run = flow.first_run(lines)
            first = flow.runs[run].first_in(lines)
            assert first is not None, f"run {run} has no step in these lines"
            position, line = first
            if flow.rings[line].has_tenants:
                run = flow.rings[line].next_run(last_served(flows[name], priority, self._lines[line]))
            return served, position, line, self._steps.head((line, priority, run))[1]
        return None

    # Queries

    def lines(self) -> Iterable[QueueLine]:
        self.index_only()
        return self._numbers.keys()

    def is_empty(self) -> bool:
        return self.only is None and not self._numbers

    @property
    def has_priorities(self) -> bool:
        """True if the queued steps have different priorities."""
        return len(self._levels) > 1

    def has_tenants(self, rank: Rank) -> bool:
        """Return whether tenants take turns in a rank's flow and priority, which `count_ahead` does not consider."""
        flow = self._levels[rank.priority].get(rank.flow) if rank.priority in self._levels else None
        return flow is not None and any(ring.has_tenants for ring in flow.rings.values())

    def count_in(self, line: QueueLine) -> int:
        """Count the steps of a line."""
        if self.only is not None:
            return int(self.only[0] == line)
        return self._lengths[self._numbers[line]] if line in self._numbers else 0

    def steps_in(self, line: QueueLine, enough: int | None = None) -> list[StepKey]:
        """Return the steps of a line in arrival order. With `enough`, stop after the run that reaches that count."""
        if self.only is not None:
            return [self.only[1]] if self.only[0] == line else []
        number = self._numbers[line]
        entries: list[tuple[int, StepKey]] = []
        for priority, run in self._runs_in(number):
            entries += self._steps.waiting((number, priority, run))
            if enough is not None and len(entries) >= enough:
                break
        return [item for _, item in sorted(entries)]

    def first_of_run(self, run: int, count: int) -> list[StepKey]:
        """Return the first steps of a run, in the order in which they would start if no line were blocked."""
        self.index_only()
        keys = (key for key in self._steps.lines() if key[2] == run)
        entries = sorted((-key[1], *entry) for key in keys for entry in self._steps.waiting(key, count))
        return [item for _, _, item in entries[:count]]

    def _runs_in(self, line: int) -> Iterator[tuple[int, int]]:
        """Yield the priorities and runs of a line, in an order that is the same on every member."""
        for priority in sorted(self._levels, reverse=True):
            for _, _, flow in self._levels[priority].in_order():
                if line in flow.lines:
                    yield from ((priority, run) for _, run in flow.lines[line].entries())

    def lines_using(self, pool: str) -> set[int]:
        """Return the lines that use a pool."""
        bundles = [self._bundles[uses] for of_count in self.claims.get(pool, {}).values() for uses in of_count]
        return {line for bundle in bundles for line in bundle.lines}

    def lines_requiring(self, requirements: Requirements) -> set[int]:
        """Return the lines with the given requirements."""
        return self._groups[requirements].lines if requirements in self._groups else set()

    def count_ahead(self, lines: Set[int], item: StepKey, rank: Rank, position: int) -> int:
        """Count the steps in `lines` that precede `item`, assuming no new arrivals. Takes linear time."""
        if self.only is not None:
            return 0
        before = sum(
            self._count(heads, lines, priority, run)
            for priority, level in self._levels.items()
            if priority > rank.priority
            for _, _, flow in level.in_order()
            for _, run, heads in flow.runs.in_order()
        )
        flows = self._levels[rank.priority]
        own = flows.get(rank.flow)
        assert own is not None, f"{item} is not queued"
        heads = own.runs.get(rank.run) or _Heads()
        in_run = sum(
            other < position
            for line in heads.names() & lines
            for other, _ in self._steps.waiting((line, *rank.at_level))
        )
        in_flow = _interleaved(
            in_run, rank.run, [(name, self._count(h, lines, rank.priority, name)) for _, name, h in own.runs.in_order()]
        )
        others = [
            (name, sum(self._count(h, lines, rank.priority, run) for _, run, h in flow.runs.in_order()))
            for _, name, flow in flows.in_order()
        ]
        return before + _interleaved(in_flow, rank.flow, others)

    def _count(self, heads: _Heads, lines: Set[int], priority: int, run: int) -> int:
        return sum(self._steps.count((line, priority, run)) for line in heads.names() & lines)

    def __contains__(self, item: StepKey) -> bool:
        return item in self._steps or (self.only is not None and self.only[1] == item)

    def __len__(self) -> int:
        return len(self._steps) + (self.only is not None)

    def __iter__(self) -> Iterator[StepKey]:
        self.index_only()
        return iter(self._steps)
