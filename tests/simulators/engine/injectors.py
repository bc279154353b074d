"""Injectors for the engine simulator's faults and user operations. Their names are the kinds in saved trials."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from attrs import evolve
from msgspec.structs import replace

from graft.engine import Applied
from graft.engine.commands import (
    RULES,
    FireSchedule,
    PauseRun,
    PauseSchedule,
    RegisterMember,
    RegisterPlan,
    RemoveRuns,
    SetClockOffset,
    StartRun,
    SweepRun,
    UnpauseRun,
)
from graft.engine.records import NONE, decode_record, run_key
from graft.engine.scheduler.deadlocks import MAX_VISITED, find_deadlock
from graft.ids import StepKey
from graft.plan import DeclaredPool, Plan, decode, encode
from graft.plan.calls import is_function
from graft.plan.deployment import DeclaredSchedule, scheduled_run_id
from graft.plan.migration import as_written
from graft.plan.placement import anchor_names
from graft.sim.faults import Fault
from graft.sim.rng import SplitMix
from graft.statuses import FINAL
from tests.simulators.engine.plans import SIGNALS, change_plan
from tests.simulators.engine.world import EngineWorld, key_of

MEMBERS: Final = ("a", "b", "c")
ZONES: Final = {"a": "eu", "b": "eu", "c": "us"}  # for plans with affinity rules
CAPACITIES: Final[tuple[dict[str, Any], ...]] = (
    {},
    {"labels": (("gpu", "a100"),), "resources": (("cpu", 3000), ("memory", 4))},
    {"labels": (("gpu", "a100"), ("zone", "eu")), "zone": "eu", "resources": (("cpu", 1000), ("disk", 1))},
    {"node_types": ("python",), "zone": "eu", "version": 2},
    {"node_types": ("run",), "version": 1},
)
EVERYTHING: Final = {"labels": (("gpu", "a100"), ("zone", "eu")), "version": 9}
CONFIGS: Final[tuple[dict[str, Any], ...]] = (
    {},
    {"total": 2},
    {"kinds": (("run", 1),), "default_kind": 2},
    {"max_runs": 2},
    {"retry_attempts": 2},
    {"min_version": 2},
)


def inject(world: EngineWorld, fault: Fault) -> None:
    world.fired[fault.kind] += 1
    INJECTORS[fault.kind](world, SplitMix(fault.seed))  # not `fault.rng()`: saved trials depend on this stream


# User operations, which arrive after a delay and are sometimes duplicated


def _submit(world: EngineWorld, rng: SplitMix, call: Callable[[], object]) -> None:
    world.call_later(rng.below(20), call)
    if rng.chance(100):
        world.call_later(rng.below(400), call)


def _pick_run(world: EngineWorld, rng: SplitMix) -> int:
    return rng.between(1, max(1, world.engine.state.meta.next_run - 1))


def _pick_step(world: EngineWorld, rng: SplitMix, *statuses: str) -> StepKey | None:
    steps = world.engine.state.steps
    candidates = sorted(key for key, step in steps.items() if not statuses or step.status in statuses)
    return rng.choice(candidates) if candidates else None


def start(world: EngineWorld, rng: SplitMix) -> None:
    """Start the flow again, sometimes under another name or with reused results."""
    plan = evolve(world.trial.plan, name=rng.choice(("p", "p", "q")))
    run_id, key = rng.choice(("r", "s", "t", "u")), key_of(plan.root.concurrency, rng)
    options: dict[str, Any] = {}
    if rng.chance(200):
        nodes = range(len(plan.root.nodes))
        reused = [i for i in nodes if rng.chance(300)]
        excluded = tuple(i for i in nodes if i not in reused and rng.chance(200))
        options = {"reused": tuple((i, b"0") for i in reused), "excluded": excluded}
    _submit(world, rng, lambda: start_run(world, plan, run_id, key, **options))


def start_run(world: EngineWorld, plan: Plan, run_id: str, key: str, **taken: Any) -> Applied:
    registered = world.apply(RegisterPlan(encode(plan), **world.stamp()))
    taken["decided"] = world.first_decisions(plan, run_id)
    started = world.apply(StartRun(run_id, registered.result, b"{}", key=key, **taken, **world.stamp()))
    if run_id in world.ids:
        assert (started.refused, started.result) == ("exists", world.ids[run_id]), f"{run_id} was started twice"
    elif started.refused is None:
        world.ids[run_id] = started.result
    return started


def schedule(world: EngineWorld, rng: SplitMix) -> None:
    """Create or replace the flow's schedule."""
    overlap: Any = rng.choice(("skip", "queue", "cancel_running"))
    declared = DeclaredSchedule(world.trial.plan.name, "@daily", overlap=overlap, paused=rng.chance(50))
    assert world.schedule(world.trial.plan, declared).refused is None


def fire(world: EngineWorld, rng: SplitMix) -> None:
    """Fire the schedule, sometimes twice or out of order."""
    state = world.engine.state
    if not state.schedules:
        schedule(world, rng)
    name, scheduled_at = world.trial.plan.name, state.meta.clock + rng.between(-500, 500)
    late, key = rng.chance(300), key_of(world.trial.plan.root.concurrency, rng)
    _submit(world, rng, lambda: fire_once(world, name, scheduled_at, is_backfill=late, key=key))


def fire_once(world: EngineWorld, name: str, scheduled_at: int, **more: Any) -> None:
    runs = world.engine.state.meta.next_run
    refused = world.fire(name, scheduled_at, **more).refused
    if refused is None:
        assert scheduled_at > world.scheduled_at, (
            f"the scheduled time {scheduled_at} was accepted after {world.scheduled_at}"
        )
        world.scheduled_at = scheduled_at
    else:
        assert world.engine.state.meta.next_run == runs, f"a rejected firing started a run: {refused}"


def miss(world: EngineWorld, rng: SplitMix) -> None:
    """Report scheduled times that have passed without a leader."""
    state = world.engine.state
    if not state.schedules:
        schedule(world, rng)
    stored = state.schedules[world.trial.plan.name]
    times = sorted({state.meta.clock - rng.below(1000) for _ in range(3)})
    if times := [time for time in times if time > stored.last_time and not stored.paused]:
        command = FireSchedule(stored.name, times[-1], stored.plan, reason="missed", missed_times=tuple(times[:-1]))
        world.apply(replace(command, **world.stamp()))


def backfill(world: EngineWorld, rng: SplitMix) -> None:
    """Start the run of a recent time, which may have been missed."""
    plan, time = world.trial.plan, world.engine.state.meta.clock - rng.below(1000)
    hash = world.apply(RegisterPlan(encode(plan), **world.stamp())).result
    start = StartRun(scheduled_run_id(plan.name, time), hash, b"{}", key=key_of(plan.root.concurrency, rng))
    world.apply(replace(start, schedule=plan.name, scheduled_time=time, backfill=1, **world.stamp()))


def pause_schedule(world: EngineWorld, rng: SplitMix) -> None:
    name, paused = world.trial.plan.name, rng.chance(500)
    world.apply(PauseSchedule(name, paused, **world.stamp()))


def cancel_run(world: EngineWorld, rng: SplitMix) -> None:
    run = _pick_run(world, rng)
    _submit(world, rng, lambda: world.cancel(run))


def cancel_step(world: EngineWorld, rng: SplitMix) -> None:
    key = _pick_step(world, rng)
    if key is not None:
        _submit(world, rng, lambda: world.cancel(*key))


def pause(world: EngineWorld, rng: SplitMix) -> None:
    run, reason = _pick_run(world, rng), rng.choice(("", "by ann"))
    _submit(world, rng, lambda: world.apply(PauseRun(run, "person", note=reason, **world.stamp())))


def go_on(world: EngineWorld, rng: SplitMix) -> None:
    run = _pick_run(world, rng)
    _submit(world, rng, lambda: world.apply(UnpauseRun(run, **world.stamp())))


def retry(world: EngineWorld, rng: SplitMix) -> None:
    run = _pick_run(world, rng)
    _submit(world, rng, lambda: world.retry(run))


def retry_from(world: EngineWorld, rng: SplitMix) -> None:
    """Retry from any stored step, including those of finished runs."""
    run = _pick_run(world, rng)
    if step := _pick_stored_step(world, rng, run):
        _submit(world, rng, lambda: world.retry(run, *step))


def _pick_stored_step(world: EngineWorld, rng: SplitMix, run: int) -> tuple[int, int] | None:
    """Return the scope and ordinal of a step of `run`, if it has any."""
    steps = [key for table, key in world.stored if table == "steps" and int.from_bytes(key[:8], "big") == run]
    if not steps:
        return None
    key = rng.choice(sorted(steps))
    return int.from_bytes(key[8:12], "big"), int.from_bytes(key[12:], "big")


def upgrade(world: EngineWorld, rng: SplitMix) -> None:
    """Upgrade a run to a changed plan, sometimes keeping the results of changed nodes or rerunning a step."""
    run, seed = _pick_run(world, rng), rng.u64()
    _submit(world, rng, lambda: upgrade_run(world, run, SplitMix(seed)))


def upgrade_run(world: EngineWorld, run: int, rng: SplitMix) -> None:
    world.drain()
    data = world.stored.get(("runs", run_key(run)))
    if data is not None:
        record: Any = decode_record("runs", data)
        plan = change_plan(as_written(decode(world.stored["plans", bytes.fromhex(record.plan)])), rng)
        keep = [node.name for node in plan.root.nodes if rng.chance(150)]
        from_step = _pick_stored_step(world, rng, run) if record.status in FINAL and rng.chance(500) else None
        move_run(world, run, plan, keep, record.generation, from_step)


def move_run(
    world: EngineWorld, run: int, plan: Plan, keep: list[str], generation: int, from_step: tuple[int, int] | None = None
) -> None:
    """Repeat an upgrade until the affected attempts have stopped."""
    if ("runs", run_key(run)) not in world.stored:
        return
    applied = world.upgrade(plan, keep, run, generation, from_step)
    if applied.refused is None:
        world.fired["upgraded"] += applied.result
        if not applied.result:
            world.call_later(50, move_run, world, run, plan, keep, generation)


def resolve(world: EngineWorld, rng: SplitMix) -> None:
    key, had_effect = _pick_step(world, rng, "uncertain", "waiting"), rng.chance(500)
    if key is not None:
        _submit(world, rng, lambda: resolve_step(world, key, had_effect))


def resolve_step(world: EngineWorld, key: StepKey, had_effect: bool) -> None:
    state = world.engine.state
    step = state.steps.get(key)
    if step is None or state.is_open(step) or is_function(state.node_of(step)):
        return
    if step.status == "uncertain" or state.is_parked(step):
        assert world.resolve(key, had_effect).refused is None


def answer(world: EngineWorld, rng: SplitMix) -> None:
    """Answer a current or future wait, or send a signal that may have no receiver."""
    state, id, rejects = world.engine.state, f"a{rng.u64()}", rng.chance(200)
    unanswered = sorted(key for key, step in state.steps.items() if step.awaits_answer)
    if rng.chance(300):
        run, name = _pick_run(world, rng), rng.choice(SIGNALS)
        _submit(world, rng, lambda: world.send(id, run, name))
    elif unanswered and rng.chance(700):
        key = rng.choice(unanswered)
        _submit(world, rng, lambda: world.send_answer(id, key, rejects))
    elif state.scopes:
        run, scope = rng.choice(sorted(state.scopes))
        nodes = state.graph_of(state.scopes[run, scope]).nodes if run in state.runs else ()
        is_backfill = [i for i, node in enumerate(nodes) if node.kind == "wait" and not node.layers]
        if is_backfill and state.scopes[run, scope].node == NONE:
            early = (run, scope, rng.choice(is_backfill))
            _submit(world, rng, lambda: world.send_answer(id, early, rejects))


def remove(world: EngineWorld, rng: SplitMix) -> None:
    run, generation = _pick_run(world, rng), rng.choice((1, 1, 2))
    _submit(world, rng, lambda: remove_run(world, run, generation))


def remove_run(world: EngineWorld, run: int, generation: int) -> None:
    removed = world.apply(RemoveRuns(((run, generation),), **world.stamp())).result
    world.ids = {name: no for name, no in world.ids.items() if no not in removed}


def sweep(world: EngineWorld, rng: SplitMix) -> None:
    for run in sorted(world.engine.state.removed):
        world.apply(SweepRun(run, rng.between(1, 20), **world.stamp()))


def forget_results(world: EngineWorld, rng: SplitMix) -> None:
    """Evict cached results, sometimes with an outdated timestamp that must be ignored."""
    keys = [key for key in sorted(world.results.entries) if rng.chance(500)]
    world.forget_results(*keys, age=rng.choice((0, 0, 1)))


def retain(world: EngineWorld, rng: SplitMix) -> None:
    """Set, clear or preserve the flow's retention policy."""
    plan, requested = world.trial.plan, rng.choice((None, (0, 0), (1, 0), (3, 1000)))
    before = _retention(world)
    assert world.apply(RegisterPlan(encode(plan), requested, **world.stamp())).refused is None
    assert _retention(world) == (before if requested is None else requested)


def _retention(world: EngineWorld) -> tuple[int, int]:
    policy = world.engine.state.retentions.get(world.trial.plan.name)
    return (0, 0) if policy is None else (policy.keep, policy.age_ms)


def configure(world: EngineWorld, rng: SplitMix) -> None:
    world.configure(**rng.choice(CONFIGS))


def limit(world: EngineWorld, rng: SplitMix) -> None:
    count = rng.below(2)
    world.configure(pools=(DeclaredPool("gpu", rng.between(1, 2), count, 500 * count),))


# Members


def _pick_member(world: EngineWorld, rng: SplitMix) -> str | None:
    return rng.choice(sorted(world.incarnations)) if world.incarnations else None


def die(world: EngineWorld, rng: SplitMix) -> None:
    crash_member(world, rng, _pick_member(world, rng))


def crash_member(world: EngineWorld, rng: SplitMix, member: str | None) -> None:
    """Crash a member, which may restart before its lease expires."""
    if member is not None:
        incarnation = world.incarnations[member]
        world.crashed.add(incarnation)
        world.call_later(rng.between(50, 500), _declare_down, world, member, incarnation)
        if rng.chance(700):
            world.call_later(rng.between(10, 1000), world.register, member)


def cut_off(world: EngineWorld, rng: SplitMix) -> None:
    """Declare a working member down, so that its later results must be rejected."""
    member = _pick_member(world, rng)
    if member is not None:
        _declare_down(world, member, world.incarnations[member])
        if rng.chance(800):
            world.call_later(rng.between(10, 500), world.register, member)


def _declare_down(world: EngineWorld, member: str, incarnation: int) -> None:
    if world.incarnations.get(member) == incarnation:
        assert world.down(member).refused is None


def register(world: EngineWorld, rng: SplitMix) -> None:
    member = rng.choice(MEMBERS)
    if member in world.incarnations:
        world.crashed.add(world.incarnations[member])
    slots = (("*", rng.between(0, 4)), ("run", rng.between(0, 2)))
    zone = {} if anchor_names(world.trial.plan) is None else {"zone": ZONES[member]}
    assert world.register(member, slots, **rng.choice(CAPACITIES) | zone).refused is None


def offer(world: EngineWorld, rng: SplitMix) -> None:
    """Change a member's capacity."""
    member = _pick_member(world, rng)
    if member is not None:
        slots, more = (("*", rng.between(0, 4)),), rng.choice(CAPACITIES)
        registration = RegisterMember(member, world.incarnations[member], slots, rules=RULES, **more, **world.stamp())
        _submit(world, rng, lambda: _reregister(world, registration))


def _reregister(world: EngineWorld, registration: RegisterMember) -> None:
    """Apply a registration unless its member was removed, even if the name has been reused."""
    record = world.engine.state.members.get(registration.member)
    if record is not None and registration.incarnation in (record.incarnation, *record.past):
        world.apply(replace(registration, **world.stamp()))


def drain_member(world: EngineWorld, rng: SplitMix) -> None:
    member, is_own = rng.choice(MEMBERS), rng.chance(500)
    world.drain_member(member, rng.chance(600), world.incarnations.get(member, 0) if is_own else 0)


def forget(world: EngineWorld, rng: SplitMix) -> None:
    world.forget(rng.choice(MEMBERS))


# Leader


def reload(world: EngineWorld, rng: SplitMix) -> None:
    """Simulate a failover or restart from the stored state."""
    world.reload()
    world.freeze_time(rng.below(300))
    world.take_over()


def store(world: EngineWorld, rng: SplitMix) -> None:
    world.drain()


def set_clock(world: EngineWorld, rng: SplitMix) -> None:
    world.apply(SetClockOffset(rng.between(-5000, 5000), **world.stamp()))


INJECTORS: Final[dict[str, Callable[[EngineWorld, SplitMix], None]]] = {
    injector.__name__: injector
    for injector in (
        start, schedule, fire, pause_schedule, cancel_run, cancel_step, pause, go_on, retry, retry_from, resolve,
        answer, remove, sweep, forget_results, retain, configure, limit, die, cut_off, register, offer, drain_member,
        forget, reload, store, set_clock, upgrade, miss, backfill,
    )
}  # fmt: skip


# Healing


def heal(world: EngineWorld) -> None:
    """Lift all limits, provide enough capacity, and make every attempt finish."""
    world.is_healed = True
    world.configure()
    for run in world.engine.state.live_runs():
        if run.paused:
            world.unpause(run.no)
    for member in sorted(world.incarnations):
        if world.incarnations[member] in world.crashed:
            world.down(member)
    world.register("z", (("*", 100),), **EVERYTHING)
    if anchor_names(world.trial.plan) is not None:  # steps may require particular members
        for member, zone in ZONES.items():
            world.register(member, (("*", 2),), zone=zone, **EVERYTHING)
            world.drain_member(member, draining=False)
    for effect in world.attempts.values():  # including those that hang
        world.call_later(2000, world.end_attempt, effect, ("failed", "exit.1", b""), 0)


def answer_all(world: EngineWorld) -> int:
    """Answer or resolve every blocked step, and return how many there were."""
    state = world.engine.state
    unanswered = [key for key, step in sorted(state.steps.items()) if step.awaits_answer]
    for key in unanswered:
        world.reply(key)
    waiting = [key for key, step in sorted(state.steps.items()) if step.status == "uncertain" or state.is_parked(step)]
    for key in waiting:
        assert state.steps.get(key) is None or state.steps[key].reason, f"{key} is waiting without a reason"
        resolve_step(world, key, True)
    contradictory = [key for key, step in sorted(state.steps.items()) if step.affinity and state.is_stranded(step)]
    for key in contradictory:
        world.cancel(*key)
    return len(waiting) + len(unanswered) + len(contradictory) + _break_deadlocks(world)


def _break_deadlocks(world: EngineWorld) -> int:
    """Cancel the calls that wait for each other's keys, and return how many there were."""
    state = world.engine.state
    count = 0
    for key, step in sorted(state.steps.items()):
        if step.status == "queued" and find_deadlock(state, key, MAX_VISITED) is not None:
            world.cancel(*key)
            count += 1
    world.fired["deadlock"] += count
    return count
