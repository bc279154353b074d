"""Explanations of why steps and runs are queued, and the usage of pools and concurrency keys.

Clients classify reasons by the prefixes "waits for pool" and "waits for its turn", so those must not change.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from graft.api.resources import ResourceView
from graft.engine import Engine
from graft.engine.driver.state.paths import Paths
from graft.engine.graph import PlanGraph
from graft.engine.records import NONE, Pool, Run, Step
from graft.engine.scheduler.concurrency import limit_of
from graft.engine.scheduler.concurrency_keys import Owner, run_owner
from graft.engine.scheduler.deadlocks import MAX_VISITED, MAX_VISITED_IN_LIST, Deadlock, find_deadlock
from graft.engine.scheduler.pool_ledger import wait_ms
from graft.engine.scheduler.pools import declared, find_pool, is_as_declared, is_cluster_pool
from graft.ids import StepKey
from graft.namespaces import belongs_to, namespace_of
from graft.plan.pools import render_rate

MAX_NAMED: Final = 3
MAX_HOLDERS: Final = 20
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
        if key not in s.steps:
            return ""
        if step.awaits_peer:
            return self._peer_reason(step, is_thorough=with_position)
        if step.concurrency_key and not step.holds_key:
            return self._key_reason(step.concurrency_key, key, with_position=with_position)
        line, reason, lines = s.line_of(step), "", set[int]()
        for name, count in line.uses:
            pool = find_pool(s, name)
            if pool is not None and (reason := self._pool_reason(pool, count, step)):
                reason += self._stricter_declarations(pool, step)
                lines = s.queue.lines_using(name)
                break
        else:
            reason, lines = self.engine.explain(key), s.queue.lines_requiring(line.requirements)
        if not reason or not with_position:
            return reason
        return f"{reason}; {_format_position(s.queue.count_ahead(lines, key, s.rank_of(step), step.position))}"

    def _pool_reason(self, pool: Pool, count: int, step: Step) -> str:
        s = self.engine.state
        flow, _, local_name = pool.name.partition("/")
        label = local_name if local_name and flow == s.graph_of(s.scope_of(step)).path[0] else pool.name
        if 0 < pool.limit < count:
            return f"waits for pool `{label}`: needs {count}, but the limit is {pool.limit}"
        if not s.pool_ledger.is_within_limit(pool, count):
            used, demand = s.pool_ledger.used(pool.name), f" (needs {count})" if count > 1 else ""
            holders = self._names(sorted(s.pool_ledger.holders.get(pool.name, ())), step.run)
            return f"waits for pool `{label}`{demand}: {used} of {pool.limit} held by {holders}"
        if wait_ms(pool, count, s.meta.now):
            return f"waits for pool `{label}`: rate limited to {render_rate(pool.count, pool.per_ms)}"
        return ""

    def _stricter_declarations(self, pool: Pool, step: Step) -> str:
        """Return a note on each limit of a shared pool that is stricter than a declaration of the step's run."""
        s = self.engine.state
        own = [declaration for declaration in s.run_of(step).shared_pools if declaration.pool == pool.name]
        notes = []
        for label, value in (("limit", pool.limit), ("rate", (pool.count, pool.per_ms))):
            if any(getattr(declaration, label) != value for declaration in own):
                source = next(other for other in s.pool_declarations.of(pool.name) if getattr(other, label) == value)
                run = s.runs[min(s.pool_declarations.runs[pool.name][source])]
                notes.append(f"; the {label} is that of the flow {source.flow} in run {run.id}")
        return "".join(notes)

    def _peer_reason(self, step: Step, *, is_thorough: bool) -> str:
        deadlock = self._find_deadlock((step.run, step.scope, step.ordinal), is_thorough=is_thorough)
        if deadlock is None:
            return step.reason
        if not deadlock.key:
            return f"{step.reason}; deadlock: that run waits for this one; {_BREAK_DEADLOCK}"
        holders = self._names(sorted(self.engine.state.keys.holders[deadlock.key]), step.run)
        return f"{step.reason}; deadlock: that run needs the key `{deadlock.key}`, held by {holders}; {_BREAK_DEADLOCK}"

    def _find_deadlock(self, waiter: Owner, *, is_thorough: bool) -> Deadlock | None:
        return find_deadlock(self.engine.state, waiter, MAX_VISITED if is_thorough else MAX_VISITED_IN_LIST)

    def run_reason(self, run: Run, *, with_position: bool = False) -> str:
        """Explain why a run has not started."""
        if run.due_wall:
            return run.reason
        return self._key_reason(run.waits_for, run_owner(run.no), with_position=with_position)

    def _key_reason(self, key: str, owner: Owner, *, with_position: bool) -> str:
        keys = self.engine.state.keys
        holders = self._names(sorted(keys.holders.get(key, ())), owner[0])
        text = f"waits for its turn: the key `{key}` is held by {holders}" if holders else "waits for its turn"
        if self._find_deadlock(owner, is_thorough=with_position) is not None:
            waiter = "run" if owner[2] == NONE else "call"
            return f"{text}; deadlock: the holder waits for this {waiter}; {_BREAK_DEADLOCK}"
        if owner[2] != NONE and (paused := self._paused_holder(key)) is not None:
            text += f"; run {paused.id} is paused: resume or cancel it"
        waiting = keys.waiting(key) if with_position else []
        return f"{text}; {_format_position(waiting.index(owner))}" if owner in waiting else text

    def blocking_run(self, run: Run) -> str | None:
        """Name the blocking run if every holder of this run's key is paused or interrupted."""
        holder = self._paused_holder(run.waits_for)
        if holder is None:
            return None
        return f"run {holder.id}, which holds the key `{run.waits_for}` and is paused: resume or cancel it"

    def _paused_holder(self, key: str) -> Run | None:
        """Return the first run that holds a key, or has a step that does, if all such runs are paused."""
        s = self.engine.state
        holders = [s.runs[owner[0]] for owner in sorted(s.keys.holders.get(key, ()))]
        if holders and all(holder.paused for holder in holders):
            return holders[0]
        return None

    def _names(self, owners: Iterable[Owner], current_run: int) -> str:
        names = [self._name(owner, current_run) for owner in owners]
        more = len(names) - MAX_NAMED
        return ", ".join(names[:MAX_NAMED]) + (f" and {more} more" if more > 0 else "")

    def _name(self, owner: StepKey, current_run: int = 0) -> str:
        run, _, ordinal = owner
        runs = self.engine.state.runs
        run_id = runs[run].id
        if current_run in runs and namespace_of(run_id) != namespace_of(runs[current_run].id):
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
        yield from self._keys(namespace)
        yield from self._machines(namespace)

    def _pools(self, namespace: str | None) -> Iterator[ResourceView]:
        s = self.engine.state
        waiting: dict[str, int] = {}
        for line in s.queue.lines():
            for name, _ in line.uses:
                waiting[name] = waiting.get(name, 0) + len(s.queue.steps_in(line))
        for name, pool in sorted(s.pools.items()):
            if not is_cluster_pool(name) and not belongs_to(namespace, name):
                continue
            holders = self._holders(s.pool_ledger.holders.get(name, ()), namespace)
            rate = render_rate(pool.count, pool.per_ms)
            used = s.pool_ledger.used(name)
            yield ResourceView("pool", name, pool.limit or None, used, waiting.get(name, 0), rate, holders)

    def _keys(self, namespace: str | None) -> Iterator[ResourceView]:
        s = self.engine.state
        for name in sorted({*s.keys.holders, *s.keys.queue.lines()}):
            owners, queued = sorted(s.keys.holders.get(name, ())), s.keys.waiting(name)
            last = (*owners, *queued)[-1]
            if not belongs_to(namespace, s.runs[last[0]].id):
                continue
            limit = limit_of(s, name, last)
            names = self._holders(owners, namespace)
            yield ResourceView("key", name, limit, len(owners), len(queued), holders=names)

    def _machines(self, namespace: str | None) -> Iterator[ResourceView]:
        s = self.engine.state
        queued = [(line, len(s.queue.steps_in(line))) for line in s.queue.lines() if line.requirements.needs]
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
        visible = sorted(owner for owner in owners if belongs_to(namespace, self.engine.state.runs[owner[0]].id))
        return tuple(map(self._name, visible[:MAX_HOLDERS]))

    def is_declared(self, graph: PlanGraph) -> bool:
        """Return whether the pools match `graph`. Another version of the flow may have redefined them."""
        pools = self.engine.state.pools
        return all(is_as_declared(pools.get(name), spec) for name, spec in declared(graph).items())


def _format_position(ahead: int) -> str:
    return f"{_ORDINALS[ahead] if ahead < len(_ORDINALS) else f'number {ahead + 1}'} in line"
