"""Simulation plans: the settings and faults of a Raft run, as data that can be printed, shrunk and replayed.

Each seed first draws which fault kinds are enabled, and then when they occur (swarm testing: Groce et al., ISSTA 2012).
Enabling everything at once would hide bugs that need one undisturbed sequence.
"""

from __future__ import annotations

import json
from typing import Any

from attrs import asdict, evolve, field, frozen

from graft.raft import Config
from graft.sim.faults import Fault
from graft.sim.network import PARTITION_SHAPES, Rates
from graft.sim.rng import SplitMix, stream
from tests.simulators.raft.buggify import POINTS

SECOND = 1_000_000


@frozen
class SimulationPlan:
    """The complete input of a run. Rates are per mille. The field names are the keys of saved plans."""

    seed: int
    voters: int = 3
    learners: int = 0
    spares: int = 2  # machines that are not members yet
    standbys: int = 0
    regions: str = ""  # one letter per machine: voters, learners, standbys, spares
    preferred: str = ""  # the leader's preferred region
    safety_us: int = 8 * SECOND
    max_events: int = 2_500  # in the safety phase
    faults: tuple[Fault, ...] = ()

    rates: Rates = field(factory=Rates)
    disk_us: int = 500  # mean sync latency
    apply_us: int = 2_000  # maximum apply latency
    torn: int = 0  # rate among crashes during a write
    snapshot_fails: int = 0
    skew_us: int = 0  # maximum initial clock offset
    drift_ppm: int = 0

    clients: int = 3
    keys: int = 3
    think_us: int = 60_000  # mean time between a response and the next request
    patience_us: int = 1_200_000  # client timeout
    attempts: int = 6
    lost_replies: int = 0
    duplicated: int = 0  # requests that reach two members
    echoes: int = 0  # requests that are resent long after completion

    election_seconds: float = 0.3
    heartbeat_seconds: float = 0.06
    pre_vote: bool = True
    check_quorum: bool = True
    lease_reads: bool = False
    max_clock_drift: float = 0.1
    retain: int = 10_000
    append_entries: int = 1024
    inflight: int = 64
    chunk_bytes: int = 256 * 1024
    window_bytes: int = 8 * 1024 * 1024
    held_bytes: int = 512 * 1024 * 1024  # log retained for a follower that is receiving a snapshot
    silence_seconds: float = 30.0  # that hold is released after this much silence
    nearly_full: bool = False  # every member keeps requesting purges, as it does from 80% of its quota
    bandwidth: int = 0  # bytes per second of one follower's link in the final catch-up check, or 0 to skip it

    inflight_bytes: int = 4 * 1024 * 1024
    uncommitted_bytes: int = 32 * 1024 * 1024
    apply_bytes: int = 1024 * 1024
    append_bytes: int = 256 * 1024
    pending_reads: int = 10_000

    programs: str = "1"  # initial software versions, assigned round-robin
    buggify: int = 0  # rate at which an enabled point takes its rare path
    points: tuple[str, ...] = ()  # the enabled buggify points

    @property
    def rpc_seconds(self) -> float:
        return self.election_seconds * 1.5

    def config(self, id: str, incarnation: int, program: int = 1) -> Config:
        return Config(
            id=id,
            incarnation=incarnation,
            max_version=program,
            election_timeout_seconds=self.election_seconds,
            heartbeat_seconds=self.heartbeat_seconds,
            rpc_timeout_seconds=self.rpc_seconds,
            pre_vote=self.pre_vote,
            check_quorum=self.check_quorum,
            lease_reads=self.lease_reads,
            max_clock_drift=self.max_clock_drift,
            max_append_entries=self.append_entries,
            max_inflight_messages=self.inflight,
            max_inflight_bytes=self.inflight_bytes,
            max_uncommitted_bytes=self.uncommitted_bytes,
            max_apply_bytes=self.apply_bytes,
            max_append_bytes=self.append_bytes,
            max_pending_reads=self.pending_reads,
            snapshot_chunk_bytes=self.chunk_bytes,
            retain_entries=self.retain,
            purge_step_entries=max(1, self.retain // 4),
            max_window_bytes=self.window_bytes,
            max_held_bytes=self.held_bytes,
            hold_silence_seconds=self.silence_seconds,
        )

    def dumps(self) -> str:
        """Serialize the plan as one line of JSON, omitting defaults."""
        defaults = SimulationPlan(self.seed)
        values = {
            name: value for name, value in asdict(self, recurse=False).items() if value != getattr(defaults, name)
        }
        values["seed"] = self.seed
        if "rates" in values:
            values["rates"] = asdict(self.rates)
        if "faults" in values:
            values["faults"] = [[f.kind, f.delay_us, f.for_us, f.seed] for f in self.faults]
        return json.dumps(values, separators=(",", ":"))


def loads(text: str) -> SimulationPlan:
    """Parse the output of `SimulationPlan.dumps`. Raises `ValueError` or `TypeError`."""
    values: dict[str, Any] = json.loads(text)
    if "rates" in values:
        values["rates"] = Rates(**values["rates"])
    values["faults"] = tuple(Fault(*parts) for parts in values.get("faults", ()))
    values["points"] = tuple(values.get("points", ()))
    return SimulationPlan(**values)


# The duration range of each fault kind in milliseconds, by class. `tests.simulators.raft.chaos` injects them.
KINDS: dict[str, dict[str, tuple[int, int]]] = {
    "partition": dict.fromkeys(PARTITION_SHAPES, (200, 2500)),
    "net": {
        "clog": (100, 1_500),
        "deaf": (200, 2_000),
        "storm": (200, 1_500),
        "flap": (300, 2_000),
        "echo": (500, 3_000),
    },
    "disk": {
        "slow": (200, 2_000),
        "full": (200, 1_500),
        "eio": (0, 0),
        "fsync": (0, 0),
        "rot": (0, 0),
        "misdirected": (0, 0),
        "rolled_back": (100, 1_500),
    },
    "clock": {"jump": (0, 0), "jump_back": (0, 0), "drift": (300, 3_000)},
    "process": {
        "crash": (20, 400),
        "outage": (1_500, 5_000),
        "crash_loop": (300, 1_500),
        "crash_at_effect": (20, 400),
        "crash_at_sync": (20, 400),
        "crash_at_apply": (20, 400),
        "crash_in_recovery": (20, 400),
        "all_at_once": (20, 300),
        "pause": (50, 4_000),
        "bridge_crash": (10, 120),
        "wipe": (0, 0),
    },
    "membership": {
        "grow": (0, 0),
        "shrink": (0, 0),
        "replace": (0, 0),
        "demote": (0, 0),
        "remove_leader": (0, 0),
        "remove_partitioned": (400, 2_000),
        "two_requests": (0, 0),
        "transfer": (0, 0),
        "campaign": (0, 0),
        "compact": (0, 0),
        "compact_in_change": (0, 0),
    },
    "version": {"upgrade": (20, 400), "downgrade": (20, 400), "roll": (20, 200), "enable": (0, 0)},
    "load": {"burst": (100, 600), "quiet": (300, 1_500)},
}


GAPS: dict[str, dict[str, tuple[int, int]]] = {
    "process": {"crash_at_order": (20, 400), "crash_at_write": (20, 400), "crash_at_word": (20, 400)},
    "membership": {"change_cut_off": (300, 1_500), "transfer_cut_off": (300, 1_500)},
    "version": {"enable_cut_off": (300, 1_500)},
    "clock": {"lease_end": (300, 1_500)},
}
"""Further kinds, used in about a third of runs. They have a separate stream, so they do not change other draws."""

REGIONAL: dict[str, tuple[int, int]] = {"outage": (200, 3_000), "isolate": (200, 3_000)}
"""The temporary faults of the class `region`, which only `tests.simulators.raft.region_plans` draws."""


def span(group: str, kind: str) -> tuple[int, int]:
    """Return the duration range of a fault kind, in milliseconds."""
    return (REGIONAL if group == "region" else KINDS[group] | GAPS.get(group, {}))[kind]


def draw(seed: int, **fixed: Any) -> SimulationPlan:
    """Draw a seed's plan. `fixed` overrides individual fields."""
    rng, defaults = stream(seed, "plan"), SimulationPlan(seed)
    kinds = _swarm(rng)
    rates = _rates(rng)
    election = 0.3 if rates.delay_us <= 5_000 or rng.chance(100) else rates.delay_us * 12 / 1_000_000
    plan = SimulationPlan(
        seed=seed,
        election_seconds=election,
        heartbeat_seconds=election / rng.choice((5, 5, 2)),
        pre_vote=not rng.chance(80),
        check_quorum=not rng.chance(80),
        patience_us=int(election * 1_000_000) * rng.choice((300, 1_000, 3_000)) // 1_000,
        voters=rng.choice((3, 3, 3, 5, 5, 4, 7)),
        learners=int(rng.chance(200)),
        rates=rates,
        disk_us=rng.choice((200, 1_000, 5_000, 20_000)),
        torn=rng.choice((0, 480)),
        snapshot_fails=rng.choice((0, 0, 200)),
        skew_us=rng.choice((0, 10_000_000)),
        drift_ppm=rng.choice((0, 200, 40_000)),
        clients=rng.between(2, 5),
        keys=rng.between(1, 4),
        think_us=rng.choice((10_000, 40_000, 150_000)),
        lost_replies=rng.choice((0, 0, 100)),
        duplicated=rng.choice((0, 0, 150)),
        lease_reads=rng.chance(250),
        retain=rng.choice((10_000, 20, 2)),
        append_entries=rng.choice((1024, 3, 1)),
        inflight=rng.choice((64, 4, 1)),
        chunk_bytes=rng.choice((256 * 1024, 300, 60)),
        window_bytes=rng.choice((8 * 1024 * 1024, 400)),
        echoes=rng.choice((0, 0, 200)),
        programs=rng.choice(("1", "1", "2", "12", "112")),
        buggify=rng.choice((0, 0, 20, 250)),
        points=tuple(point for point in POINTS if rng.chance(500)),
    )
    plan = evolve(plan, **fixed)
    if plan.lease_reads:
        # Leases require check-quorum, and it takes frequent reads to catch a stale one.
        plan = evolve(plan, check_quorum=True, clients=5, think_us=min(plan.think_us, 40_000))
        kinds = _for_leases(kinds, rng)
    plan = evolve(plan, faults=_schedule(plan, kinds, rng))
    # Drawn last, so that saved seeds keep the rest of their plan.
    held: dict[str, Any] = {
        "held_bytes": rng.choice((defaults.held_bytes, defaults.held_bytes, 2_000, 200, 0)),
        "silence_seconds": rng.choice((defaults.silence_seconds, defaults.silence_seconds, election, 0.0)),
    }
    later = held | _budgets(defaults)
    plan = evolve(plan, **{name: value for name, value in later.items() if name not in fixed})
    return evolve(plan, faults=_in_order([*plan.faults, *_draw_extra_faults(plan)]))


def draw_nearly_full(seed: int) -> SimulationPlan:
    """Draw a seed's plan with nearly full stores. `draw` never does, so that saved seeds keep their plans."""
    return draw(seed, nearly_full=True)


def draw_slow_link(seed: int) -> SimulationPlan:
    """Draw a seed's plan with a final catch-up over a slow link."""
    return draw(seed, bandwidth=stream(seed, "bandwidth").choice((30_000, 300_000, 1_000_000)))


def _budgets(defaults: SimulationPlan) -> dict[str, Any]:
    """Draw flow-control limits. Most runs keep the production values, which they never reach."""
    rng = stream(defaults.seed, "budgets")
    return {
        "apply_us": rng.choice((defaults.apply_us, defaults.apply_us, defaults.apply_us, 100_000)),
        "inflight_bytes": rng.choice((defaults.inflight_bytes, defaults.inflight_bytes, 600, 150)),
        "uncommitted_bytes": rng.choice((defaults.uncommitted_bytes, defaults.uncommitted_bytes, 2_000, 500)),
        "apply_bytes": rng.choice((defaults.apply_bytes, defaults.apply_bytes, 400, 100)),
        "append_bytes": rng.choice((defaults.append_bytes, defaults.append_bytes, 200)),
        "pending_reads": rng.choice((defaults.pending_reads, defaults.pending_reads, 3)),
    }


def _draw_extra_faults(plan: SimulationPlan) -> list[Fault]:
    rng = stream(plan.seed, "gaps")
    if not rng.chance(350):
        return []
    all_kinds = [(group, kind) for group, kinds in GAPS.items() for kind in kinds]
    kinds = [kind for kind in rng.sample(all_kinds, rng.between(1, 3)) if plan.lease_reads or kind[0] != "clock"]
    return [_fault(plan, *rng.choice(kinds), rng) for _ in range(rng.between(3, 10) if kinds else 0)]


def _for_leases(kinds: list[tuple[str, str]], rng: SplitMix) -> list[tuple[str, str]]:
    """Adjust the fault kinds for lease reads, which assume bounded drift and no clock jumps.

    They must survive a pause longer than the lease, and a follower that restarts and forgets its promise.
    """
    special = [("process", "pause"), ("process", "bridge_crash")]
    if rng.chance(400):
        return [rng.choice(special)]
    steps = ("jump", "jump_back")
    return [kind for kind in kinds if kind[1] not in steps] + [kind for kind in special if rng.chance(500)]


def _swarm(rng: SplitMix) -> list[tuple[str, str]]:
    """Draw the enabled (class, kind) pairs: either one to three kinds, or a broad random subset."""
    if rng.chance(500):
        groups = sorted(KINDS)
        chosen = [rng.choice(groups) for _ in range(rng.between(1, 3))]
        return [(group, rng.choice(sorted(KINDS[group]))) for group in chosen]
    kinds = []
    for group in sorted(KINDS):
        enabled = rng.chance(600)
        kinds += [(group, kind) for kind in sorted(KINDS[group]) if rng.chance(500) and enabled]
    return kinds


def _rates(rng: SplitMix) -> Rates:
    return Rates(
        drop=rng.choice((0, 0, 20, 100, 300)),
        duplicate=rng.choice((0, 0, 50, 500)),
        delay_us=rng.choice((500, 500, 5_000, 30_000, 100_000)),
        queue=rng.choice((1_000_000, 1_000_000, 20, 2)),
    )


def add_faults(plan: SimulationPlan, kind: str, count: int) -> SimulationPlan:
    """Return the plan with `count` extra faults of one kind."""
    group, _, name = kind.partition(".")
    rng = stream(plan.seed, "more", kind)
    extra = [_fault(plan, group, name, rng) for _ in range(count)]
    return evolve(plan, faults=_in_order([*plan.faults, *extra]))


def _schedule(plan: SimulationPlan, kinds: list[tuple[str, str]], rng: SplitMix) -> tuple[Fault, ...]:
    return _in_order([_fault(plan, *rng.choice(kinds), rng) for _ in range(rng.between(6, 30) if kinds else 0)])


def _fault(plan: SimulationPlan, group: str, kind: str, rng: SplitMix) -> Fault:
    delay_us = rng.between(300_000, plan.safety_us)
    return Fault(f"{group}.{kind}", delay_us, rng.between(*span(group, kind)) * 1_000, rng.u64() >> 16)


def _in_order(faults: list[Fault]) -> tuple[Fault, ...]:
    return tuple(sorted(faults, key=lambda f: (f.delay_us, f.kind)))
