"""The input of an engine simulation: a plan, its faults, and optionally affinity rules, regions and prices."""

from __future__ import annotations

import json
from typing import Any, Final

from attrs import evolve, frozen

from graft.plan import Cache, ForEach, Node, Plan, decode, encode
from graft.plan.actions import RunAction
from graft.plan.records import AffinityRule
from graft.sim.faults import Fault
from graft.sim.rng import SplitMix, stream
from tests.simulators.engine.plans import COMPUTED, draw_plan

KINDS: Final = {
    "cancel_run": 2,
    "cancel_step": 6,
    "pause": 3,
    "go_on": 3,
    "retry": 8,
    "retry_from": 3,
    "resolve": 8,
    "answer": 8,
    "start": 6,
    "schedule": 4,
    "fire": 10,
    "pause_schedule": 1,
    "remove": 3,
    "sweep": 2,
    "forget_results": 2,
    "retain": 1,
    "configure": 3,
    "limit": 2,
    "die": 6,
    "cut_off": 5,
    "register": 6,
    "offer": 3,
    "drain_member": 3,
    "forget": 2,
    "reload": 6,
    "store": 6,
    "set_clock": 1,
    "upgrade": 8,
}
"""The relative weight of each fault kind in `tests.simulators.engine.injectors`."""

MAX_FAULTS: Final = 24
MAX_MS: Final = 4000


@frozen
class Trial:
    """An engine test case.

    `noise` is the per mille rate of unusual attempt outcomes. A flat trial has no faults, and is compared with the
    reference model. In a ranked trial, members have regions and prices. With `is_app`, the flow belongs to an app.
    With `has_backlog` as well, its runs wait on disk. With `has_reclaims`, its workers reclaim their attempts.
    With `has_outages`, steps kill their members, and all members stop at once.
    """

    seed: int
    plan: Plan
    faults: tuple[Fault, ...] = ()
    slots: int = 3
    noise: int = 0
    is_flat: bool = False
    is_ranked: bool = False
    is_app: bool = False
    has_backlog: bool = False
    has_reclaims: bool = False
    has_outages: bool = False

    def dumps(self) -> str:
        faults = [[fault.delay_us // 1000, fault.kind, fault.seed] for fault in self.faults]
        fields = {"seed": self.seed, "slots": self.slots, "noise": self.noise, "troubles": faults}
        fields |= {"is_flat": self.is_flat, "is_ranked": self.is_ranked, "is_app": self.is_app}
        fields |= {"has_backlog": self.has_backlog, "has_reclaims": self.has_reclaims, "has_outages": self.has_outages}
        return json.dumps(fields | {"plan": json.loads(encode(self.plan))}, separators=(",", ":"))


def loads(text: str) -> Trial:
    """Parse the output of `Trial.dumps`."""
    fields: dict[str, Any] = json.loads(text)
    plan = decode(json.dumps(fields.pop("plan")).encode())
    faults = tuple(Fault(kind, at_ms * 1000, seed=seed) for at_ms, kind, seed in fields.pop("troubles"))
    return Trial(plan=plan, faults=faults, **fields)


def draw(seed: int) -> Trial:
    rng = stream(seed, "trial")
    if rng.chance(150):
        return Trial(seed, draw_plan(stream(seed, "plan"), is_flat=True), slots=9, noise=400, is_flat=True)
    plan = draw_plan(stream(seed, "plan"))
    trial = Trial(seed, plan, slots=rng.between(1, 4), noise=rng.choice((0, 100, 300, 500)))
    kinds = [kind for kind, weight in KINDS.items() if rng.chance(500) for _ in range(weight)]
    if not kinds or rng.chance(100):
        return trial
    faults = [
        Fault(delay_us=rng.below(MAX_MS) * 1000, kind=rng.choice(kinds), seed=rng.u64() >> 32)
        for _ in range(rng.below(MAX_FAULTS))
    ]
    return evolve(trial, faults=tuple(sorted(faults, key=lambda fault: fault.delay_us)))


def draw_with_hits(seed: int) -> Trial:
    """Draw a trial with more cached steps than slots, whose faults come while those are queued."""
    trial = draw(seed)
    cached = [Node(f"cached{number}", RunAction("true"), cache=Cache(10_000)) for number in range(6)]
    cached[-1] = evolve(cached[-1], for_each=ForEach(COMPUTED, "item"))
    root = evolve(trial.plan.root, nodes=(*trial.plan.root.nodes, *cached))
    faults = tuple(evolve(fault, delay_us=fault.delay_us // 10_000 * 1000) for fault in trial.faults)
    plan = evolve(trial.plan, blocks=(root, *trial.plan.blocks[1:]))
    return evolve(trial, plan=plan, faults=faults, slots=min(trial.slots, 2), is_flat=False)


def draw_with_placement(seed: int) -> Trial:
    """Draw a trial with affinity rules, ranked members, or both. Half of those with only rules have outages."""
    draw_trial, is_ranked = ((draw_with_affinity, False), (draw, True), (draw_with_affinity, True))[seed % 3]
    has_outages = not is_ranked and stream(seed, "outage").chance(500)
    return evolve(draw_trial(seed), is_ranked=is_ranked, has_outages=has_outages)


def draw_with_affinity(seed: int) -> Trial:
    trial, rng = draw(seed), stream(seed, "affinity")
    joins = tuple(Fault("register", 0, seed=rng.u64() >> 32) for _ in range(4))
    return evolve(trial, plan=_with_rules(trial.plan, rng), faults=joins + trial.faults, is_flat=False)


def _with_rules(plan: Plan, rng: SplitMix) -> Plan:
    """Add random affinity rules to the tasks of a plan.

    A rule may name only an anchor: a single task that has finished when the node starts. That excludes the `needs` of
    an `any_` join, which starts before all of them have. The nodes of a group inherit the anchors of the group.
    """
    blocks = []
    outer: dict[int, list[str]] = {}  # by block: the anchors that its group waits for
    for number, block in enumerate(plan.blocks):
        names = {node.name for node in (*block.nodes, *block.finals)}
        visible = [name for name in outer.get(number, ()) if name not in names and block.kind == "group"]
        handlers = {catch.to for node in block.nodes for catch in node.catch}
        tasks = [node.name for node in block.nodes if node.action.is_task and not node.layers]
        nodes = []
        for node in block.nodes:
            finished = node.after if node.join.startswith("any_") else node.needs + node.after
            anchors = visible + [name for name in finished if name in tasks and node.name not in handlers]
            if (opened := node.action.opens()) is not None:
                outer[opened] = anchors
            nodes.append(_draw_rules(node, anchors, rng))
        finals = tuple(_draw_rules(node, tasks, rng) for node in block.finals)
        blocks.append(evolve(block, nodes=tuple(nodes), finals=finals))
    return evolve(plan, blocks=tuple(blocks))


def _draw_rules(node: Node, anchors: list[str], rng: SplitMix) -> Node:
    rules = [
        AffinityRule("same_as" if rng.chance(500) else "apart_from", name, rng.chance(700))
        for name in anchors
        if rng.chance(600)
    ]
    if rng.chance(600):
        rules.append(AffinityRule("spread", rng.choice(("members", "zones")), rng.chance(700), rng.choice(("", "g"))))
    return evolve(node, affinity=tuple(rules)) if node.action.is_task else node
