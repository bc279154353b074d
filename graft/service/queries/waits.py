"""Explanations of why steps and runs are queued, and the usage of pools and concurrency keys."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import TYPE_CHECKING, Final

from graft.engine import Engine
from graft.engine.census import Topic
from graft.engine.driver.state.paths import Paths
from graft.engine.graph import PlanGraph
from graft.engine.records import NONE, Gate, GateLine, Lane, Pool, QueuePause, Run, Step
from graft.engine.scheduler import gates, rate_grants
from graft.engine.scheduler.concurrency import record_of
from graft.engine.scheduler.concurrency_keys import Owner, gate_of, run_owner
from graft.engine.scheduler.deadlocks import MAX_VISITED, MAX_VISITED_IN_LIST, Deadlock, find_deadlock
from graft.engine.scheduler.key_limits import limit_of
from graft.engine.scheduler.placement import describe_pause
from graft.engine.scheduler.pool_ledger import wait_ms
from graft.engine.scheduler.pools import declared, find_pool, is_as_declared, is_cluster_pool
from graft.formatting import counted
from graft.ids import StepKey
from graft.namespaces import belongs_to, namespace_of, unqualified
from graft.plan.apps import release_of, start_worker_hint
from graft.plan.calls import is_function
from graft.plan.named_queues import DEFAULT_QUEUE, queue_key
from graft.plan.pools import NO_LIMIT, render_rate
from graft.service.queries.missing_workers import describe_absence, no_worker_reason
from graft.statuses import INTERRUPTED, KEY_WAIT, POOL_WAIT

if TYPE_CHECKING:
    from graft.api.resources import ResourceView

MAX_NAMED: Final = 3
MAX_HOLDERS: Final = 20
MAX_KEYS: Final = 1000
MAX_POSITION: Final = 1000  # Finding a position takes linear time, so it is omitted in a longer queue.
_BREAK_DEADLOCK: Final = "cancel one of them"
_ORDINALS: Final = ("next", "second", "third", "fourth", "fifth", "sixth", "seventh", "eighth", "ninth", "tenth")


class WaitInspector:
    """A read-only inspector of an engine's queues."""

    def __init__(self, engine: Engine, paths: Paths) -> None:
        self._engine, self._paths = engine, paths

    @property
    def engine(self) -> Engine:
        return self._engine

    # Reasons

    def step_reason(self, step: Step, *, with_position: bool = False) -> str:
        """Explain why a step is queued or awaits a run, optionally with its position. Return "" if it can start now."""
        key = (step.run, step.scope, step.ordinal)
        s = self.engine.state
        shelved = None if key in s.steps else s.shelf.record(step.run)
        if key not in s.steps and shelved is None:
            return ""
        if step.awaits_peer:
            return self._peer_reason(step, is_thorough=with_position)
        if shelved is None and (turn_wait := s.run_of(step).turn_wait):
            return turn_wait
        if step.waits_for:
            return self._key_reason(step.waits_for, key, with_position=with_position)
        if shelved is not None:
            return self._shelved_reason(shelved, step)
        line, reason, lines = s.line_of(step), "", set[int]()
        if (pause := s.placement.pause_of(line.requirements)) is not None:
            return describe_pause(pause)
        for name, count in line.uses:
            pool = find_pool(s, name)
            if pool is not None and (
                reason := self._pool_reason(pool, count, step.run, s.graph_of(s.scope_of(step)).path[0])
            ):
                reason += self._stricter_declarations(pool, step)
                lines = s.queue.lines_using(name)
                break
        else:
            reason, lines = self.engine.explain(key), s.queue.lines_requiring(line.requirements)
        if not reason or not with_position or not self._knows_positions(step):
            return reason
        return f"{reason}; {_format_position(s.queue.count_ahead(lines, key, s.rank_of(step), step.position))}"

    def _knows_positions(self, step: Step) -> bool:
        """Return whether the queue has few runs, no tenants take turns, and none of the app's runs wait on disk."""
        s = self.engine.state
        run = s.run_of(step)
        if s.queue.has_tenants(s.rank_of(step)):
            return False
        release = release_of(run.name, run.base)
        if release is not None and any(lane.kind == "slot" and lane.app == release.app for lane in s.lanes.values()):
            return False
        return sum(len(group.runs) for group in self.engine.census(Topic.QUEUED, Topic.UNCOUNTED)) <= MAX_POSITION

    def _shelved_reason(self, run: Run, step: Step) -> str:
        s = self.engine.state
        lanes = self._slot_lanes(run)
        if not lanes:
            return ""
        lane = lanes[0]
        if (pause := self._shelved_pause(run, (step.run, step.scope, step.ordinal))) is not None:
            return describe_pause(pause)
        for other in lanes:
            if reason := no_worker_reason(s, other):
                subject = "" if len({lane.queue for lane in lanes}) == 1 else "its run is in a backlog, and "
                return f"{subject}{reason}; {start_worker_hint(unqualified(lane.app), reason)}"
        # With several lanes, the run's record does not say which is this step's.
        for name, count in lane.uses if len(lanes) == 1 else ():
            pool = find_pool(s, name)
            if pool is not None and (reason := self._pool_reason(pool, count, step.run, run.name)):
                return reason
        return f"waits for a slot, in a backlog of {counted(lane.size, 'run')}"

    def _slot_lanes(self, run: Run) -> list[Lane]:
        assert run.shelved is not None
        lanes = self.engine.state.lanes
        return [lane for name in run.shelved.lanes if (lane := lanes.get(name)) and lane.kind == "slot"]

    def _shelved_pause(self, run: Run, key: StepKey) -> QueuePause | None:
        """Return the pause of the queue in which a step of a shelved run waits, if there is one."""
        pauses = self.engine.state.queue_pauses
        if not pauses or not (lanes := self._slot_lanes(run)) or is_function(node := self._paths.node_at(*key)):
            return None
        # Only the run of a task has chosen a queue, and it has a single lane.
        queue = lanes[0].queue if run.queue else node.queue
        return pauses.get(queue_key(lanes[0].app, queue or DEFAULT_QUEUE))

    def _holder_pause(self, holder: Owner) -> QueuePause | None:
        """Return the pause of the queue in which the holder of a key waits, if it is a step or the run of a task."""
        s = self.engine.state
        if not s.queue_pauses or (run := s.unfinished_run(holder[0])) is None:
            return None
        if holder[2] == NONE:
            if not (s.plans.get(run.plan) or s.shelf.plan(run.plan)).plan.root.is_task:
                return None
            holder = (run.no, 0, 0)
        if run.shelved is not None:
            return self._shelved_pause(run, holder)
        step = s.steps.get(holder)
        if step is None or step.status != "queued" or step.waits_for:
            return None
        return s.placement.pause_of(s.line_of(step).requirements)

    def _pool_reason(self, pool: Pool, count: int, run: int, own_flow: str) -> str:
        s = self.engine.state
        flow, _, local_name = pool.name.partition("/")
        label = local_name if local_name and flow == own_flow else pool.name
        if 0 < pool.limit < count:
            return f"{POOL_WAIT} `{label}`: needs {count}, but the limit is {pool.limit}"
        if not s.pool_ledger.is_within_limit(pool, count):
            used, demand = s.pool_ledger.used(pool.name), f" (needs {count})" if count > 1 else ""
            holders = self._names(sorted(s.pool_ledger.holders.get(pool.name, ())), run)
            return f"{POOL_WAIT} `{label}`{demand}: {used} of {pool.limit} held by {holders}"
        if wait_ms(pool, count, s.meta.now):
            return f"{POOL_WAIT} `{label}`: rate limited to {render_rate(pool.count, pool.per_ms)}"
        return ""

    def _stricter_declarations(self, pool: Pool, step: Step) -> str:
        """Return a note on each limit of a shared pool that is stricter than a declaration of the step's run."""
        s = self.engine.state
        own = [declaration for declaration in s.run_of(step).shared_pools if declaration.pool == pool.name]
        notes = []
        for label, value in (("limit", pool.limit), ("rate", (pool.count, pool.per_ms))):
            if any(getattr(declaration, label) != value for declaration in own):
                declarations = (*s.pool_declarations.of(pool.name), *(entry.declaration for entry in pool.shelved))
                source = next(other for other in declarations if getattr(other, label) == value)
                runs = s.pool_declarations.runs[pool.name].get(source)
                where = f"run {s.runs[min(runs)].id}" if runs else "a waiting run"
                notes.append(f"; the {label} is that of the flow {source.flow} in {where}")
        return "".join(notes)

    def _peer_reason(self, step: Step, *, is_thorough: bool) -> str:
        deadlock = self._find_deadlock((step.run, step.scope, step.ordinal), is_thorough=is_thorough)
        if deadlock is None:
            return step.reason
        if not deadlock.key:
            return f"{step.reason}; deadlock: that run waits for this one; {_BREAK_DEADLOCK}"
        holders = self._names(self.key_holders(deadlock.key), step.run)
        return f"{step.reason}; deadlock: that run needs the key `{deadlock.key}`, held by {holders}; {_BREAK_DEADLOCK}"

    def _find_deadlock(self, waiter: Owner, *, is_thorough: bool) -> Deadlock | None:
        if waiter[0] not in self.engine.state.runs:
            return None
        return find_deadlock(self.engine.state, waiter, MAX_VISITED if is_thorough else MAX_VISITED_IN_LIST)

    def run_reason(self, run: Run, *, with_position: bool = False) -> str:
        """Explain why a run has not started."""
        if run.due_wall:
            return run.reason
        return self._key_reason(run.waits_for, run_owner(run.no), with_position=with_position)

    def key_holders(self, key: str) -> list[Owner]:
        """Return the holders of a key, in order and including shelved ones, or the step with the turn of a line."""
        s = self.engine.state
        if (gate := s.gates.get(gate_of(key))) is not None:
            return [line.turn for line in gate.lines if line.name == key and line.turn is not None]
        grants = rate_grants.sole_obstacle(s, key)
        return s.keys.all_holders(key) if grants is None else list(grants.unstarted)

    def _describe_gate(self, gate: Gate, line: GateLine, turn: str) -> str:
        """Describe what holds up a line. `turn` names the step that is ahead in it, if any."""
        s = self.engine.state
        if not gates.has_worker(s, line):
            return f"the key `{gate.name}` admits no run while {describe_absence(line)}"
        if turn and gate.opens_at <= s.meta.wall:
            return f"the key `{gate.name}` starts its steps in order, and {turn} must start first"
        return gates.describe(gate.name, gate.rate)

    def _key_reason(self, key: str, owner: Owner, *, with_position: bool) -> str:
        keys = self.engine.state.keys
        owners = self.key_holders(key)
        holders = self._names(owners, owner[0])
        text = f"{KEY_WAIT}: the key `{key}` is held by {holders}" if holders else KEY_WAIT
        if (gate := self.engine.state.gates.get(gate_of(key))) is not None and (line := gate.line(key)) is not None:
            text = f"{KEY_WAIT}: {self._describe_gate(gate, line, holders)}"
        if self._find_deadlock(owner, is_thorough=with_position) is not None:
            waiter = "run" if owner[2] == NONE else "call"
            return f"{text}; deadlock: the holder waits for this {waiter}; {_BREAK_DEADLOCK}"
        if owner[2] != NONE and (paused := self._paused_holder(key, owner[0])) is not None:
            text += f"; run {paused.id} is paused: resume or cancel it"
        for holder in owners[:MAX_NAMED]:
            if (pause := self._holder_pause(holder)) is not None:
                text += f"; {self._name(holder, owner[0])} cannot start, because {describe_pause(pause)}"
                break
        if not with_position or keys.count_waiting(key) > keys.queue.count(key):
            return text
        waiting = [waiter for _, waiter in keys.queue.waiting(key, MAX_POSITION)]
        return f"{text}; {_format_position(waiting.index(owner))}" if owner in waiting else text

    def blocking_run(self, run: Run) -> str | None:
        """Name the blocking run if every holder of this run's key is paused or interrupted."""
        holder = self._paused_holder(run.waits_for, run.no)
        return None if holder is None else _describe_paused_holder(holder, run.waits_for)

    def key_blockers(self, run: int, keys: Iterable[str]) -> list[str] | None:
        """Name the runs that keep a run's steps from `keys`, or return None unless all are interrupted.

        The run's own holders are ignored, since its other steps decide whether those can finish.
        """
        blockers = []
        for key in keys:
            numbers = dict.fromkeys(owner[0] for owner in self.key_holders(key))
            if not numbers:
                return None
            numbers.pop(run, None)
            for number in numbers:
                holder = self.engine.state.unfinished_run(number)
                # A user who has paused a run will resume it, and callers rely on waiting for that.
                if holder is None or holder.paused != INTERRUPTED:
                    return None
                blockers.append(_describe_paused_holder(holder, key))
        return blockers

    def _paused_holder(self, key: str, waiter: int) -> Run | None:
        """Return the first run besides `waiter` that holds a key, or has a step that does, if all such are paused."""
        s = self.engine.state
        holders = [s.unfinished_run(owner[0]) for owner in self.key_holders(key) if owner[0] != waiter]
        if holders and all(holder is not None and holder.paused for holder in holders):
            return holders[0]
        return None

    def _names(self, owners: Sequence[Owner], current_run: int) -> str:
        names = [self._name(owner, current_run) for owner in owners[:MAX_NAMED]]
        more = len(owners) - MAX_NAMED
        return ", ".join(names) + (f" and {more} more" if more > 0 else "")

    def _run_id(self, number: int) -> str:
        """Return the id of an unfinished run, or "" if another process has changed it since the engine was loaded."""
        run = self.engine.state.unfinished_run(number)
        return "" if run is None else run.id

    def _name(self, owner: StepKey, current_run: int = 0) -> str:
        run, _, ordinal = owner
        run_id = self._run_id(run)
        current_id = self._run_id(current_run)
        if current_id and namespace_of(run_id) != namespace_of(current_id):
            return "a step in another namespace"
        if ordinal == NONE:
            return f"run {run_id}" if current_run else run_id
        path = self._paths.path(*owner)
        return path if run == current_run else f"{run_id}/{path}"

    # Usage

    def resources(self, namespace: str | None = None) -> Iterator[ResourceView]:
        """Yield all pools, then the keys and machine resources in use, each sorted by name.

        A namespace sees the total usage of cluster pools and machines, but only its own holders.
        """
        yield from self._pools(namespace)
        yield from sorted(islice(self._keys(namespace), MAX_KEYS), key=lambda view: view.name)
        yield from self._machines(namespace)

    def _pools(self, namespace: str | None) -> Iterator[ResourceView]:
        from graft.api.resources import ResourceView

        s = self.engine.state
        waiting: dict[str, int] = {}
        for line in s.queue.lines():
            for name, _ in line.uses:
                waiting[name] = waiting.get(name, 0) + s.queue.count_in(line)
        for lane in s.lanes.values():
            for name, _ in lane.uses:
                waiting[name] = waiting.get(name, 0) + lane.size
        for name, pool in sorted(s.pools.items()):
            if not is_cluster_pool(name) and not belongs_to(namespace, name):
                continue
            holders = self._holders(s.pool_ledger.holders.get(name, ()), namespace)
            rate = render_rate(pool.count, pool.per_ms)
            used = s.pool_ledger.used(name)
            yield ResourceView("pool", name, pool.limit or None, used, waiting.get(name, 0), rate, holders)

    def _keys(self, namespace: str | None) -> Iterator[ResourceView]:
        """Yield the keys that the runs in memory hold or wait for, starting with those that have waiters."""
        from graft.api.resources import ResourceView

        s = self.engine.state
        queue = s.keys.queue
        contended = dict.fromkeys(gate_of(name) or name for name in queue.lines())
        for name in chain(contended, (name for name in s.keys.holders if name not in contended)):
            owner = queue.head(name)[1] if queue.has_line(name) else max(s.keys.holders[name])
            if not belongs_to(namespace, s.runs[owner[0]].id):
                continue
            gate = gates.find(s, name)
            at_gate = 0 if gate is None else sum(line.size for line in gate.lines)
            # Those at the gate count as waiting. They hold the key too, and may be a whole backlog on disk.
            holders = s.keys.holders.get(name, ()) if at_gate else s.keys.all_holders(name)
            started = (holder for holder in holders if not (at_gate and record_of(s, holder).gate_line))
            used = s.keys.held(name) - at_gate
            waiting = s.keys.count_waiting(name) + at_gate
            limit = limit_of(s, name, owner)
            rate = "" if gate is None else render_rate(*gate.rate)
            names = self._holders(started, namespace)
            yield ResourceView("key", name, None if limit == NO_LIMIT else limit, used, waiting, rate, names)

    def _machines(self, namespace: str | None) -> Iterator[ResourceView]:
        from graft.api.resources import ResourceView

        s = self.engine.state
        queued = [(line, s.queue.count_in(line)) for line in s.queue.lines() if line.requirements.needs]
        for member in sorted(s.members):
            capacity, choose = dict(s.members[member].resources), s.placement.peek
            for name, used in sorted(s.ledger.machines.used(member).items()):
                holders = [
                    key for key in s.attempts[member] if name in dict(s.line_of(s.steps[key]).requirements.needs)
                ]
                waiting = sum(
                    count
                    for line, count in queued
                    if name in dict(line.requirements.needs)
                    and member in choose(line.requirements, s.members, s.meta.config).members
                )
                names = self._holders(holders, namespace)
                yield ResourceView("machine", f"{member}/{name}", capacity.get(name, 0), used, waiting, holders=names)

    def _holders(self, owners: Iterable[Owner], namespace: str | None) -> tuple[str, ...]:
        visible = sorted(owner for owner in owners if belongs_to(namespace, self._run_id(owner[0])))
        return tuple(map(self._name, visible[:MAX_HOLDERS]))

    def is_declared(self, graph: PlanGraph) -> bool:
        """Return whether the pools match `graph`. Another version of the flow may have redefined them."""
        pools = self.engine.state.pools
        return all(is_as_declared(pools.get(name), spec) for name, spec in declared(graph).items())


def _describe_paused_holder(holder: Run, key: str) -> str:
    return f"run {holder.id}, which holds the key `{key}` and is paused: resume or cancel it"


def _format_position(ahead: int) -> str:
    return f"{_ORDINALS[ahead] if ahead < len(_ORDINALS) else f'number {ahead + 1}'} in line"
