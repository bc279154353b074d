"""An engine test harness: an in-memory log and store, restarts, and models of effects, affinity and the cache.

Unit tests call it directly, and `tests.simulators.engine.world` drives it from an event heap.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Any

import msgspec
from attrs import frozen
from msgspec.structs import replace

from graft.engine import Applied, CancelAttempt, Decide, Engine, Happened, RunEnded, reclaims
from graft.engine.commands import (
    RULES,
    AnswerWait,
    AttemptSettled,
    CancelRun,
    Command,
    Decided,
    Decision,
    DrainMember,
    FireSchedule,
    ForgetMember,
    ForgetResults,
    MemberDown,
    PauseRun,
    RegisterMember,
    RegisterPlan,
    ResolveStep,
    RetryRun,
    SetClusterConfig,
    SetSchedules,
    StartRun,
    TimersDue,
    UnpauseRun,
    UpgradeRun,
    decode_command,
    encode_command,
)
from graft.engine.effects import StartAttempt
from graft.engine.engine import HASH_KEY
from graft.engine.graph import PlanGraph, added_graph, plan_graph
from graft.engine.journal import Journal, read_rows, template_graph
from graft.engine.operations import handover
from graft.engine.records import (
    ADDED,
    ARTIFACTS,
    BY_TABLE,
    DROPPED,
    NONE,
    REMOVED,
    RESULTS,
    RUN_TABLES,
    UNDO,
    ClusterConfig,
    Member,
    Scope,
    Step,
    alias_key,
    decode_record,
    digest,
    encode_record,
    row_hash,
    run_key,
    scope_key,
    template_key,
    value_key,
)
from graft.engine.registries.cache import decode_result, result_key, value_key_of
from graft.engine.registries.schedules import target
from graft.engine.replay_rules import PLAIN_COUNT_RULES, UNDO_CACHE_RULES
from graft.engine.scheduler.placement import unmet_requirements
from graft.engine.scheduler.slot_ledger import TOTAL
from graft.engine.scopes import HOOKS
from graft.engine.state import MASK, State
from graft.engine.undo import is_under_undo
from graft.ids import KeyParts, ScopeKey, StepKey
from graft.plan import DeclaredPool, ErrorRecord, Plan, StateField, decode, encode
from graft.plan.deployment import DeclaredSchedule, encode_schedule, scheduled_run_id
from graft.plan.migration import align_plan, compare_plans, nodes_to_rerun
from graft.plan.records import AffinityRule
from graft.plan.state import apply_reducers
from graft.reasons import parse_reason
from graft.statuses import FINAL, ORPHAN_STOPPED, RECLAIMED
from tests.simulators.engine import invariants
from tests.simulators.engine.effects import EffectModel
from tests.simulators.engine.lateness import LateModel
from tests.simulators.engine.rates import RateModel

Stored = dict[tuple[str, bytes], bytes]

MEMBER = "m"
NON_STATUS_EVENTS = ("caught", "answered")  # events that do not change a status
EARLY = ("any_succeeded", "any_failed")  # joins that do not wait for every need

read_added = lru_cache(maxsize=64)(added_graph)


class AffinityModel:
    """The member of each step's latest attempt, and the domains of the steps in each spread."""

    def __init__(self) -> None:
        self.checked = Counter[str]()  # by kind of rule
        self._members: dict[StepKey, tuple[int, str]] = {}  # with the generation
        self._domains: dict[tuple[object, ...], dict[StepKey, str]] = {}

    def observe(self, state: State, attempts: list[StartAttempt]) -> None:
        """Check the attempts that one command started."""
        _check_stranded(state)
        requeued = {attempt.key for attempt in attempts}
        if self._domains:
            requeued |= {key for key, step in state.steps.items() if step.status == "queued" or state.is_stranded(step)}
        for attempt in attempts:
            step, member = state.steps[attempt.key], state.members[attempt.member]
            generation = state.run_of(step).generation
            assert self._admits(state, step, member), f"{attempt} violates {state.node_of(step).affinity}"
            for rule in state.node_of(step).affinity:
                self.checked[rule.kind] += rule.is_required
                if rule.kind == "spread" and generation == 1:  # `check_spread_counts` covers later ones
                    self._check_spread(state, attempt, rule, requeued)
            self._members[attempt.key] = generation, member.id
            requeued.discard(attempt.key)
        for domains in self._domains.values():
            for key in requeued:
                domains.pop(key, None)

    def _admits(self, state: State, step: Step, member: Member) -> bool:
        for kind, name, is_required, _ in state.node_of(step).affinity:
            if is_required and kind != "spread":
                anchor = self._anchor_member(state, step, name)
                if anchor and (anchor == member.id) != (kind == "same_as"):
                    return False
        return True

    def _anchor_member(self, state: State, step: Step, name: str) -> str:
        for scope in _ancestors(state, step):
            if scope.kind == "body" and name in (ordinals := state.graph_of(scope).ordinals):
                key = (step.run, scope.no, ordinals[name])
                generation, member = self._members.get(key, (0, ""))
                is_retained = key in state.steps and state.steps[key].attempt > 0
                return member if is_retained or generation == state.run_of(step).generation else ""
        return ""

    def _check_spread(self, state: State, attempt: StartAttempt, rule: AffinityRule, requeued: set[StepKey]) -> None:
        """Check that no possible domain has fewer steps. The `requeued` steps may or may not have left theirs yet."""
        step = state.steps[attempt.key]
        owners = [scope.no for scope in _ancestors(state, step) if scope.kind == ("body" if rule.group else "map")]
        placed = self._domains.setdefault((step.run, *owners[:1], rule.group or state.name_of(step), rule.target), {})
        placed.pop(attempt.key, None)
        domains = {id: member.zone if rule.target == "zones" else id for id, member in state.members.items()}
        own, counts = domains[attempt.member], Counter(placed.values())
        before = sum(domain == own and key not in requeued for key, domain in placed.items())
        placed[attempt.key] = own
        requirements = state.line_of(step).requirements
        min_version = state.meta.config.min_version if state.meta.config else 0
        for id, member in state.members.items() if rule.is_required else ():
            is_excluded = member.draining or member.standby or unmet_requirements(member, requirements, min_version)
            if domains[id] and not is_excluded and self._admits(state, step, member):
                assert own, f"{attempt} is in no zone, although {id} is"
                assert before <= counts[domains[id]], f"{attempt} skews the spread {counts}"


def _check_stranded(state: State) -> None:
    """Check that no step waits for an unknown or removed member, or for two different ones."""
    for requirements in state.placement.stranded:
        constraints = requirements.affinity.constraints if requirements.affinity else ()
        pinned = {rule.value for rule in constraints if rule.kind in ("same_as", "unknown")}
        assert len(pinned) <= 1, f"a step waits forever for {constraints}"
        assert pinned <= state.members.keys(), f"a step waits forever for {constraints}"


def _ancestors(state: State, step: Step) -> Iterator[Scope]:
    yield (scope := state.scope_of(step))
    if (parent := state.parent_of(scope)) is not None:
        yield from _ancestors(state, parent)


def check_spread_counts(state: State, stored: dict[tuple[str, bytes], bytes]) -> None:
    """Check that the counts of the scopes in memory match the stored steps."""
    actual = {(*key, *entry[:3]): entry[3] for key, scope in state.scopes.items() for entry in scope.spread_counts}
    if not actual:
        return
    steps: list[Any] = [decode_record(table, data) for (table, _), data in stored.items() if table == "steps"]
    expected = Counter(
        (*spread, domain)
        for step in steps
        if step.affinity is not None
        for spread, domain in set(zip(step.affinity.spreads, step.affinity.domains, strict=False))
        if spread[:2] in state.scopes
    )
    assert actual == expected, f"the spread counts are {actual}, but the steps give {expected}"


@frozen
class CacheEntry:
    value: bytes | None
    created: int
    until: int


class CacheModel:
    """The expected cache entries, by storage key."""

    def __init__(self) -> None:
        self.entries: dict[bytes, CacheEntry] = {}

    def observe(self, state: State, command: Command) -> None:
        """Update the model with an accepted command."""
        now = state.meta.wall
        if isinstance(command, AttemptSettled) and command.cache_key:
            step = state.steps[command.run, command.scope, command.ordinal]
            cache = state.node_of(step).cache
            assert cache is not None, f"{step} has a cache key, but its node has no cache"
            if state.meta.rules >= UNDO_CACHE_RULES and is_under_undo(state, step):
                return  # an enclosing undo may revert its effect, so it must not be cached
            key = result_key(state.name_of(step), command.cache_key)
            self.entries[key] = CacheEntry(command.value, now, now + cache.ttl_ms)
        elif isinstance(command, ForgetResults):
            evicted = {
                key for key, made in command.results if key in self.entries and self.entries[key].created == made
            }
            self.entries = {key: value for key, value in self.entries.items() if key not in evicted}

    def lookup(self, stored: Stored, node: str, parts: KeyParts, wall: int) -> bytes | None:
        """Return the stored value for a key, or None if it is missing or expired."""
        self.check(stored)
        key = result_key(node, parts)
        row = stored.get(("meta", key))
        return None if row is None or decode_result(row).until <= wall else stored["values", value_key_of(key)]

    def check(self, stored: Stored) -> None:
        rows = {at[1]: data for at, data in stored.items() if is_result(*at)}
        assert rows.keys() == self.entries.keys(), "the stored cache keys differ from the model"
        for key, data in rows.items():
            entry = decode_result(data)
            assert (
                CacheEntry(stored["values", value_key_of(key)], entry.created_at, entry.until) == self.entries[key]
            ), f"{entry}"


def is_result(table: str, key: bytes) -> bool:
    """Return whether a row holds cache metadata."""
    return table == "meta" and RESULTS[0] <= key < RESULTS[1]


@lru_cache(maxsize=64)
def read_plan(data: bytes, hash: str) -> PlanGraph:
    """Decode a plan, with caching because that is slower than most commands."""
    return plan_graph(decode(data), hash)


class EngineHarness:
    """An engine with its log and stored records, whose invariants are checked after every command."""

    def __init__(self, *, slots: tuple[tuple[str, int], ...] = (("*", 1000),), check: bool = True) -> None:
        self.slots = slots
        self.check = check
        self.now = self.wall = 1_000_000
        self.incarnation = 0  # the last one assigned to any member
        self.incarnations: dict[str, int] = {}  # live ones
        self.log: list[bytes] = []
        self.stored: dict[tuple[str, bytes], bytes] = {}
        self.engine = Engine(strict=True)
        self.attempts: dict[tuple[int, int, int], StartAttempt] = {}
        self.cancels: list[CancelAttempt] = []
        self.decides: list[Decide] = []
        self.ended: dict[str, str] = {}
        self.last_events: dict[tuple[int, int, int], tuple[str, str, int]] = {}  # the last event of each step and run
        self.effects = EffectModel()
        self.results = CacheModel()
        self.affinity = AffinityModel()
        self.rates = RateModel()
        self.lateness = LateModel()

    # Driver

    def apply(self, command: Command) -> Applied:
        data = encode_command(command)
        assert decode_command(data) == command
        self.log.append(data)
        next_run = self.engine.state.meta.next_run
        applied = load_and_apply(self.engine, self.stored, len(self.log), command)
        if applied.refused is None:
            self.results.observe(self.engine.state, command)
        for effect in applied.effects:
            match effect:
                case Happened():
                    assert (effect.index, effect.wall) == (len(self.log), self.engine.state.meta.clock)
                    self.last_events |= {
                        (effect.run, *event[:2]): event[2:]
                        for event in effect.events
                        if event[2] not in NON_STATUS_EVENTS
                    }
                case StartAttempt():
                    assert effect.incarnation == self.incarnations.get(effect.member), f"{effect} on a dead incarnation"
                    self._observe_start(effect)
                case CancelAttempt():
                    self.cancels.append(effect)
                case Decide():
                    self.decides.append(effect)
                case RunEnded():
                    self.ended[effect.run_id] = effect.status
                    self.effects.end(effect.run, effect.status, self.engine.state.runs[effect.run].reason)
        started = [effect.key for effect in applied.effects if isinstance(effect, StartAttempt)]
        self.affinity.observe(self.engine.state, [self.attempts[key] for key in started])
        self.rates.observe(self.engine.state, applied)
        self.lateness.observe(self.engine.state, self.stored, command, applied)
        if started:
            self._check_limits(started)
            self._check_needs(started)
        if self.check:
            invariants.check(self.engine.state)
            self._check_history()
            self._check_hooks([effect for effect in applied.effects if isinstance(effect, Happened)], next_run)
        return applied

    def _observe_start(self, effect: StartAttempt) -> None:
        assert effect.key not in self.attempts, f"{effect} while another attempt is running"
        self.effects.begin(self.engine.state, effect.key)
        self.attempts[effect.key] = effect

    def _check_hooks(self, reports: list[Happened], next_run: int) -> None:
        """Check that each hook was called exactly once, in the entry that triggered it.

        `next_run` is the first run number that this entry could assign. A wait that finishes immediately needs no hook.
        """
        state = self.engine.state
        called, expected, waits = Counter[tuple[int, str]](), Counter[tuple[int, str]](), Counter[tuple[int, str]]()
        for happened in reports:
            run = state.runs.get(happened.run) or state.shelf.unwritten[happened.run].run
            if run.caller and run.no >= next_run:
                called[run.caller, run.name.rpartition(".")[2]] += 1
            for scope, ordinal, status, reason, _ in happened.events:
                event = (
                    HOOKS.get(status, "") if ordinal == NONE else "give_up" * (parse_reason(reason).kind == "gave_up")
                )
                if event in state.plans[run.plan].hooks:
                    expected[run.no, event] += 1
                step = state.steps.get((run.no, scope, ordinal))
                if step is not None and (status, reason) == (step.status, step.reason) and not state.is_open(step):
                    # A step whose orphan has stopped was uncertain already.
                    is_newly_uncertain = status == "uncertain" and reason != ORPHAN_STOPPED
                    needs_operator = is_newly_uncertain or parse_reason(reason).kind == "approval"
                    waits[run.no, "waiting"] += needs_operator and "waiting" in state.plans[run.plan].hooks
        actual = {key: count for key, count in called.items() if key[1] not in ("waiting", "anomaly", "late")}
        assert actual == expected, f"expected hooks {expected}, got {actual}"
        assert waits <= called, f"expected hooks for the waits {waits}, got {called}"

    def _check_history(self) -> None:
        """Check that the last event of each step and run matches its record."""
        state = self.engine.state
        for key, step in state.steps.items():
            # The routine activations of an async flow's function are left out of the history.
            if step.status != "pending" and not step.is_resumed:
                reported, reason, attempt = self.last_events[key]
                assert reported == step.status, f"{step} was reported as {reported}"
                # The loss and the return of a connection change the reason without an event.
                has_lost_stream = step.reason in (reclaims.DETACHED, RECLAIMED)
                if step.status not in FINAL and not (state.is_stranded(step) or has_lost_stream):
                    assert (reason, attempt) == (step.reason, step.attempt), (
                        f"{step} was reported with {reason} {attempt}"
                    )
        for run in state.runs.values():
            reported, reason, generation = self.last_events[run.no, 0, NONE]
            is_failing = run.status == "cancelling"  # a running step can fail while the run is paused
            status = "paused" if run.paused and not (is_failing and reported == run.status) else run.status
            assert reported == status or (reported, run.paused) == ("resumed", ""), f"{run} was reported as {reported}"
            assert generation == run.generation, f"{run} was reported with a different generation"
            assert reported != run.status or reason == run.reason, f"{run} was reported with the reason {reason}"

    def _check_limits(self, started: list[StepKey]) -> None:
        """Check concurrency limits against an independent count of the running attempts."""
        state = self.engine.state
        # The steps of an app occupy its workers, so only schedules and pools limit them here.
        on_members = {key: attempt for key, attempt in self.attempts.items() if not state.steps[key].release}
        self._check_slots([key for key in started if key in on_members], on_members)
        self._check_machines([key for key in started if key in on_members], on_members)
        self._check_shared_limits(started)

    def _check_slots(self, started: list[StepKey], attempts: dict[StepKey, StartAttempt]) -> None:
        state = self.engine.state
        kinds = [state.node_of(state.steps[key]).kind for key in attempts]
        config = state.meta.config or ClusterConfig()
        assert not (started and config.total) or len(kinds) <= config.total, f"{len(kinds)} attempts in the cluster"
        for kind in {state.node_of(state.steps[key]).kind for key in started}:  # lowering a limit does not preempt
            limit = dict(config.kinds).get(kind, config.default_kind)
            assert not limit or kinds.count(kind) <= limit, f"{kinds.count(kind)} {kind} attempts in the cluster"
        for member in {self.attempts[key].member for key in started}:
            limits = dict(state.members[member].slots)
            member_kinds = [
                state.node_of(state.steps[key]).kind for key, attempt in attempts.items() if attempt.member == member
            ]
            for kind in {*member_kinds, TOTAL} & limits.keys():
                count = len(member_kinds) if kind == TOTAL else member_kinds.count(kind)
                assert count <= limits[kind], f"{count} attempts of {kind} on {member}"

    def _check_shared_limits(self, started: list[StepKey]) -> None:
        state = self.engine.state
        scheduled = Counter(
            (run.schedule, run.backfill)
            for run in map(state.runs.__getitem__, {key[0] for key in self.attempts})
            if run.schedule_lock
        )
        assert not scheduled or max(scheduled.values()) == 1, f"two runs of a schedule at a time: {scheduled}"
        used = Counter[str]()
        for key in self.attempts:
            used.update(dict(state.line_of(state.steps[key]).uses))
        for key in started:
            for name, _ in state.line_of(state.steps[key]).uses:
                limits = [own.limit for own in state.runs[key[0]].shared_pools if own.pool == name]
                if not limits and name in state.pools:
                    limits = [state.pools[name].limit]
                assert all(not limit or used[name] <= limit for limit in limits), f"{used[name]} of {name} are used"

    def _check_machines(self, started: list[StepKey], attempts: dict[StepKey, StartAttempt]) -> None:
        """Check that the new attempts do not overcommit their members' resources."""
        state = self.engine.state
        needs = {key: dict(state.node_of(state.steps[key]).resources) for key in attempts}
        for key in started:
            member = self.attempts[key].member
            capacities = dict(state.members[member].resources)
            for name in needs[key]:
                taken = sum(needs[other].get(name, 0) for other, out in attempts.items() if out.member == member)
                assert taken <= capacities.get(name, 0), f"{member} is overcommitted: {taken} of {name} in use"

    def _check_needs(self, started: list[StepKey]) -> None:
        """Check from the reported events that no step starts before its dependencies have finished."""
        state = self.engine.state
        for run, scope, ordinal in started:
            graph, record = state.graph_of(state.scopes[run, scope]), state.scopes[run, scope]
            if record.node != NONE or graph.role != "body":
                continue
            node = graph.nodes[ordinal]
            waits_for = [*node.after, *(() if node.join in EARLY else node.needs)]
            for other in (graph.ordinals[name] for name in waits_for):
                if any(catch.to == node.name for catch in graph.nodes[other].catch):
                    continue  # a handler starts on the first caught error
                status, _, _ = self.last_events.get((run, scope, other), ("pending", "", 0))
                if (other in graph.finals) == (ordinal in graph.finals):
                    assert status in FINAL, f"{node.name} starts while {graph.nodes[other].name} is {status}"

    def drain(self) -> None:
        store(self.engine, self.stored)
        check_stored(self.engine, self.stored)
        self.results.check(self.stored)
        check_spread_counts(self.engine.state, self.stored)

    def restart(self) -> None:
        """Reload the engine from the store and register a new incarnation."""
        self.reload()
        self.register()

    def stamp(self) -> dict[str, Any]:
        return {"now": self.now, "wall": self.wall}

    # Commands

    def register(
        self, member: str = MEMBER, slots: tuple[tuple[str, int], ...] | None = None, **fields: object
    ) -> Applied:
        """Register a new incarnation of a member, losing the attempts of the previous one."""
        self.incarnation += 1
        self._lose(member)
        self.incarnations[member] = self.incarnation
        slots = self.slots if slots is None else slots
        fields = {"rules": RULES} | fields
        return self.apply(RegisterMember(member, self.incarnation, slots, **fields, **self.stamp()))  # type: ignore[arg-type]

    def _lose(self, member: str) -> dict[tuple[int, int, int], StartAttempt]:
        self.incarnations.pop(member, None)
        lost = {key: effect for key, effect in self.attempts.items() if effect.member == member}
        for key in lost:
            self.effects.settle(self.engine.state, key, "lost", None)
            del self.attempts[key]
        return lost

    def down(self, member: str = MEMBER) -> Applied:
        """Declare the live incarnation of a member down."""
        incarnation = self.incarnations[member]
        self._lose(member)
        return self.apply(MemberDown(member, incarnation, **self.stamp()))

    def forget(self, member: str = MEMBER) -> Applied:
        self._lose(member)
        return self.apply(ForgetMember(member, **self.stamp()))

    def drain_member(self, member: str = MEMBER, draining: bool = True, incarnation: int = 0) -> Applied:
        return self.apply(DrainMember(member, draining, incarnation, **self.stamp()))

    def configure(self, pools: tuple[DeclaredPool, ...] = (), **config: object) -> Applied:
        return self.apply(SetClusterConfig(ClusterConfig(**config), pools, **self.stamp()))  # type: ignore[arg-type]

    def reload(self) -> None:
        """Replace the engine with one loaded from the store, as after a crash or a snapshot."""
        self.drain()
        before, index = self.engine.state_hash(), self.engine.applied
        self.engine = load(self.stored, index)
        if self.check:
            invariants.check(self.engine.state)
        assert self.engine.state_hash() == before
        outstanding = self.engine.outstanding()
        starts = {effect.key: effect for effect in outstanding if isinstance(effect, StartAttempt)}
        assert starts == self.attempts
        self.decides = [effect for effect in outstanding if isinstance(effect, Decide)]

    def start(self, plan: Plan, run_id: str = "r") -> Applied:
        data = encode(plan)
        hash = self.apply(RegisterPlan(data, **self.stamp())).result
        return self.apply(StartRun(run_id, hash, b"{}", **self.stamp()))

    def schedule(self, plan: Plan, *schedules: DeclaredSchedule) -> Applied:
        """Replace the flow's schedules."""
        hash = self.apply(RegisterPlan(encode(plan), **self.stamp())).result
        return self.apply(SetSchedules(hash, "", tuple(map(encode_schedule, schedules)), **self.stamp()))

    def fire(self, schedule: str, scheduled_at: int, **more: Any) -> Applied:
        plan, _ = target(self.engine.state, self.engine.state.schedules[schedule])
        run_id = scheduled_run_id(schedule, scheduled_at)
        return self.apply(FireSchedule(schedule, scheduled_at, plan, run_id, **more, **self.stamp()))

    def settle(
        self,
        key: tuple[int, int, int],
        status: str = "succeeded",
        error: ErrorRecord | None = None,
        value: bytes = b"1",
        **more: object,
    ) -> Applied:
        effect = self.attempts.pop(key)
        result = value if status == "succeeded" else None
        if status in ("failed", "timed_out") and error is None:
            error = ErrorRecord("exit.1" if status == "failed" else "timeout", "it broke")
        self.effects.settle(self.engine.state, key, status, error, result)
        if more.get("is_in_doubt"):
            self.effects.lose_response(self.engine.state, key)
        elif status == "failed" and error is not None and not more.get("had_no_effect"):
            self.effects.fail(self.engine.state, key, error)
        fields: Any = {"token": effect.token, "status": status, "value": result, "error": error} | more | self.stamp()
        command = AttemptSettled(*key, **fields)
        applied, step = self.apply(command), self.engine.state.steps.get(key)
        if applied.refused is None and step is not None:
            expected = 0 if command.artifacts is None else digest(command.artifacts)
            assert step.artifacts == expected, f"{step} has the artifacts of another attempt"
        return applied

    def decide(self, effect: Decide, what: str = "go", **more: object) -> Applied:
        self.decides.remove(effect)
        run, scope, ordinal = effect.key
        record = self.engine.state.scopes.get((run, scope))
        if ordinal == NONE and record is not None and record.kind == "loop":
            more = {"number": record.created} | more
        decision = Decision(scope, ordinal, what, **more)  # type: ignore[arg-type]
        return self.apply(Decided(run, effect.generation, (decision,), **self.stamp()))

    def items(self, effect: Decide, count: int, taken: Iterable[int] = ()) -> Applied:
        """Decide a map's items. `taken` lists those that reuse an earlier run's result."""
        data, reused = msgspec.json.encode((None, list(range(count)))), tuple((i, b"0") for i in sorted(taken))
        return self.decide(effect, "items", data=data, number=count, reused=reused)

    def timers(self, milliseconds: int) -> Applied:
        self.now += milliseconds
        self.wall += milliseconds
        return self.apply(TimersDue(**self.stamp()))

    def cancel(self, run: int = 1, scope: int = NONE, ordinal: int = NONE) -> Applied:
        at = self.engine.state.scopes.get((run, scope))
        if (at is not None and at.of != NONE) or ordinal == UNDO:
            self.effects.given_up.add(run)
        return self.apply(CancelRun(run, scope, ordinal, **self.stamp()))

    def pause(self, run: int = 1) -> Applied:
        return self.apply(PauseRun(run, "person", **self.stamp()))

    def unpause(self, run: int = 1, paused_at: int = -1) -> Applied:
        return self.apply(UnpauseRun(run, paused_at, **self.stamp()))

    def retry(self, run: int = 1, scope: int = NONE, ordinal: int = NONE) -> Applied:
        return self.apply(RetryRun(run, scope, ordinal, **self.stamp()))

    def upgrade(
        self,
        plan: Plan,
        keep: Iterable[str] = (),
        run: int = 1,
        generation: int = 0,
        from_step: tuple[int, int] | None = None,
    ) -> Applied:
        """Move a run to another version of its flow."""
        self.drain()
        record: Any = decode_record("runs", self.stored["runs", run_key(run)])
        old = decode(self.stored["plans", bytes.fromhex(record.plan)])
        plan = align_plan(old, plan)
        rerun, inside = nodes_to_rerun(compare_plans(old, plan, keep))
        hash = self.apply(RegisterPlan(encode(plan), **self.stamp())).result
        command = UpgradeRun(run, hash, generation or record.generation, b"{}", rerun, inside, note="upgraded by ann")
        return self.apply(replace(command, from_step=from_step, **self.stamp()))

    def resolve(self, key: tuple[int, int, int], had_effect: bool, value: bytes | None = None) -> Applied:
        """Resolve an uncertain or parked step."""
        self.effects.resolve(self.engine.state, key, had_effect)
        return self.apply(ResolveStep(*key, had_effect, value, **self.stamp()))

    def answer(self, key: StepKey, id: str, value: bytes | None = b"{}", reason: str = "approved by ann") -> Applied:
        """Approve a waiting step, or reject it if `value` is None."""
        command = AnswerWait(key[0], id, *key[1:], value=value, note=reason, **self.stamp())
        return self.apply(command)

    def signal(self, name: str, id: str, value: bytes = b"1", run: int = 1) -> Applied:
        return self.apply(AnswerWait(run, id, NONE, NONE, name, value, note="sent by ann", **self.stamp()))

    def forget_results(self, *keys: bytes, age: int = 0) -> Applied:
        """Evict cached results. A nonzero `age` names an older version of each, which must have no effect."""
        self.drain()
        created = {key: decode_result(self.stored["meta", key]).created_at for key in keys}
        applied = self.apply(ForgetResults(tuple((key, at - age) for key, at in created.items()), **self.stamp()))
        assert applied.result == (0 if age else len(keys)), f"{applied.result} of {len(keys)} were forgotten"
        return applied

    # Inspection

    def statuses(self, run: int = 1, scope: int = 0) -> dict[str, str]:
        """Return the stored status of each step in a scope, by node name."""
        self.drain()
        state = load(self.stored, len(self.log), final=True).state
        steps = [step for step in state.steps_of_run(run) if step.scope == scope]
        record = state.scopes[run, scope]
        if record.node != NONE:
            return {str(step.ordinal): step.status for step in steps}
        names = [node.name for node in state.graph_of(record).nodes]
        return {names[step.ordinal]: step.status for step in steps}

    def key(self, name: str, run: int = 1, scope: int = 0) -> tuple[int, int, int]:
        state = self.engine.state
        return (run, scope, state.graph_of(state.scopes[run, scope]).ordinals[name])


def store(engine: Engine, stored: dict[tuple[str, bytes], bytes]) -> None:
    for table, key, value in engine.drain():
        if value is None:
            stored.pop((table, key), None)
        else:
            stored[table, key] = value


def check_stored(engine: Engine, stored: dict[tuple[str, bytes], bytes]) -> None:
    """Check that the store and the state hash match the records in memory after a drain."""
    state = engine.state
    for table in (state.runs, state.scopes, state.steps, state.members):
        for record in table.values():
            assert stored.get((record.table, record.key())) == encode_record(record), f"{record} is not stored"
    for (run, scope, ordinal), step in state.steps.items():
        artifacts = stored.get(("values", value_key(run, scope, ordinal, ARTIFACTS)), b"")
        assert not step.artifacts or digest(artifacts) == step.artifacts, f"the artifacts of {step} are not stored"
    rows = (row_hash(*at, value) for at, value in stored.items() if at[0] in BY_TABLE and at[1] != HASH_KEY)
    assert sum(rows) & MASK == engine.state_hash(), "the state hash does not match the records"
    check_history(stored)
    check_shared(stored)
    check_plain(stored, is_exact=state.meta.rules >= PLAIN_COUNT_RULES)


def check_plain(stored: dict[tuple[str, bytes], bytes], *, is_exact: bool) -> None:
    """Check each map's count of plainly successful items."""
    records: list[Any] = [decode_record(at[0], value) for at, value in stored.items() if at[0] in ("scopes", "steps")]
    runs = {int.from_bytes(key, "big") for table, key in stored if table == "runs"}  # others are being swept
    plain = Counter((record.run, record.scope) for record in records if record.table == "steps" and record.is_plain)
    for scope in records:
        if scope.table == "scopes" and scope.kind == "map" and scope.run in runs:
            assert scope.plain == plain[scope.run, scope.no] * is_exact, f"{scope} has miscounted its items"


def check_history(stored: dict[tuple[str, bytes], bytes]) -> None:
    """Check that the scope of every event is stored, even if a retry dropped it, so that its path resolves."""
    for (table, key), data in stored.items():
        if table == "events" and ("runs", key[:8]) in stored:
            run = int.from_bytes(key[:8], "big")
            for scope in {event[0] for event in msgspec.msgpack.decode(data)[1]}:
                rows = (("scopes", scope_key(run, scope)), ("values", value_key(run, scope, NONE, DROPPED)))
                assert any(row in stored for row in rows), f"an event of run {run} is in scope {scope}, which is gone"


def check_shared(stored: dict[tuple[str, bytes], bytes]) -> None:
    """Check that flow state equals the surviving steps' updates, each applied once and in order."""
    scopes: dict[ScopeKey, Any] = {}
    for (table, key), data in stored.items():
        if table == "scopes" and ("runs", key[:8]) in stored:
            scope: Any = decode_record(table, data)
            scopes[scope.run, scope.no] = scope
    if not any(scope.state for scope in scopes.values()):
        return
    updates: dict[ScopeKey, dict[int, bytes]] = {}
    steps: list[Any] = [decode_record(table, data) for (table, _), data in stored.items() if table == "steps"]
    for step in steps:
        if not step.update_number or step.earlier or (step.run, step.scope) not in scopes:
            continue
        has_succeeded = step.status == "succeeded" or step.child != NONE  # the steps that it added may fail later
        assert has_succeeded, f"{step} updated the state but is {step.status}"
        scope = scopes[step.run, step.scope]
        while not _fields_of(stored, scope):  # find the enclosing flow that declares state
            scope = scopes[scope.run, scope.parent_scope]
        scope_updates = updates.setdefault((scope.run, scope.no), {})
        assert step.update_number not in scope_updates, f"{step} reuses an update's sequence number"
        scope_updates[step.update_number] = step.state_update
    for at, scope in scopes.items():
        expected = b""
        for _, update in sorted(updates.get(at, {}).items()):
            expected = apply_reducers(_fields_of(stored, scope), expected, update)
        assert scope.state == expected, f"{scope} should have the state {expected!r}"


def _fields_of(stored: dict[tuple[str, bytes], bytes], scope: Any) -> tuple[StateField, ...]:
    run: Any = decode_record("runs", stored["runs", run_key(scope.run)])
    if scope.source:
        block = read_added(stored["values", value_key(scope.run, scope.source, NONE, ADDED)]).blocks[scope.block]
    else:
        hash = run.plan_at(scope.plan)
        block = read_plan(stored["plans", bytes.fromhex(hash)], hash).blocks[scope.block]
    return block.block.state if scope.kind == "body" and block.role == "body" else ()


class StoredRows:
    """The `graft.engine.backlog.shelf.Source` of an engine whose store is a dict."""

    def __init__(self, engine: Engine, stored: dict[tuple[str, bytes], bytes]) -> None:
        self._engine = engine
        self._stored = stored

    def get(self, table: str, key: bytes) -> bytes | None:
        return self._stored.get((table, key))

    def index(self, prefix: bytes, start: bytes) -> Iterator[bytes]:
        rows = (key[len(prefix) :] for table, key in self._stored if table == "keys" and key.startswith(prefix))
        return iter(sorted(row for row in rows if row >= start))

    def load_run(self, run: int) -> None:
        prefix = run_key(run)
        keys = sorted(at for at in self._stored if at[1][:8] == prefix and at[0] in ("runs", "scopes", "steps"))
        self._engine.load((at[0], self._stored[at]) for at in keys)
        record = self._engine.state.runs.get(run)
        for hash in () if record is None else (record.plan, *record.previous_plans):
            if hash not in self._engine.state.plans:
                self._engine.load_plan(read_plan(self._stored["plans", bytes.fromhex(hash)], hash))
        load_added(self._engine, self._stored)


def load(stored: dict[tuple[str, bytes], bytes], applied: int, *, final: bool = False) -> Engine:
    """Load an engine as a process would. With `final`, include finished runs."""
    engine = Engine(strict=True, keep=final)
    engine.state.shelf.source = StoredRows(engine, stored)
    for (table, key), value in stored.items():
        if table == "plans":
            engine.load_plan(read_plan(value, key.hex()))
    live = {key for (table, key), mark in stored.items() if table == "live" and mark != REMOVED}
    removed = {key for (table, key), mark in stored.items() if table == "live" and mark == REMOVED}
    engine.load_removed(int.from_bytes(key, "big") for key in removed)
    rows = []
    for (table, key), value in sorted(stored.items()):
        of_run = table in ("runs", "scopes", "steps") and (final or key[:8] in live)
        is_metadata = table == "meta" and key != HASH_KEY and not is_result(table, key)
        if of_run or table == "members" or is_metadata:
            rows.append((table, value))
    engine.load(rows)
    load_added(engine, stored)
    engine.restore(applied, int.from_bytes(stored.get(("meta", HASH_KEY), b"\0"), "big"))
    return engine


def load_added(engine: Engine, stored: dict[tuple[str, bytes], bytes]) -> None:
    """Load the dynamically added plans, the templates and the journals of the loaded scopes."""
    for scope in engine.state.scopes.values():
        if scope.history is not None and scope.no not in engine.state.journals.get(scope.run, {}):
            empty = Journal(scope.history.first)
            journal = read_rows(empty, lambda key: stored["values", key], scope.run, scope.no, scope.history)
            engine.load_journal(scope, journal)
        if scope.no in engine.state.added.get(scope.run, {}):
            continue
        if scope.template:
            engine.load_added(scope, template_graph(stored["values", template_key(scope.run, scope.template)]))
        elif scope.added:
            engine.load_added(scope, read_added(stored["values", value_key(scope.run, scope.no, NONE, ADDED)]))


def load_and_apply(engine: Engine, stored: dict[tuple[str, bytes], bytes], index: int, command: Command) -> Applied:
    """Load the records that a command needs, then apply it, as the driver does.

    The branches are a table with a row for each kind of load. Those that call `store` first read rows of which the
    engine may still hold unwritten changes.
    """
    engine.state.shelf.source = StoredRows(engine, stored)
    for want in engine.wants(command):
        if want.what == "id":
            # A run id that is not drained yet is still in the engine's memory, so the store is right here.
            engine.load_id(want.key, int.from_bytes(stored.get(("keys", want.key), b"\0"), "big"))
        elif want.what == "recipient":
            run = engine.state.known_ids.setdefault(
                want.key, int.from_bytes(stored.get(("keys", want.key), b""), "big")
            )
            engine.load_recipient(run, stored.get(("runs", run_key(run))))
        elif want.what == "messages":
            keys = handover.row_keys(engine.state, want.key)
            engine.load_rows([("values", key, stored["values", key]) for key in keys if ("values", key) in stored])
        elif want.what == "plan":
            if (data := stored.get(("plans", bytes.fromhex(want.key)))) is not None:
                engine.load_plan(read_plan(data, want.key))
        elif want.what == "record":
            store(engine, stored)
            if (data := stored.get(("runs", run_key(want.key)))) is not None:
                engine.load([("runs", data)])
                key = alias_key(engine.state.runs[want.key].alias)
                engine.load_id(key, int.from_bytes(stored.get(("keys", key), b"\0"), "big"))
        elif want.what == "rows":
            store(engine, stored)
            run, limit = want.key
            rows = [
                (table, at, stored[table, at])
                for table in RUN_TABLES
                for of, at in sorted(stored)
                if of == table and at[:8] == run_key(run)
            ]
            engine.load_rows(rows[:limit])
        elif want.what == "results":
            store(engine, stored)
            engine.load_rows([("meta", key, stored["meta", key]) for key in want.key if ("meta", key) in stored])
        elif ("runs", run_key(want.key)) in stored:
            StoredRows(engine, stored).load_run(want.key)
    return engine.apply(index, command)
