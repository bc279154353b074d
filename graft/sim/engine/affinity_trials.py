"""Trials with affinity rules, regions and prices. They extend the ordinary trial of a seed."""

from __future__ import annotations

from attrs import evolve

from graft.plan import Node, Plan
from graft.plan.records import AffinityRule
from graft.sim.engine.trial import Trial, draw
from graft.sim.faults import Fault
from graft.sim.rng import SplitMix, stream


def draw_with_placement(seed: int) -> Trial:
    """Draw a trial with affinity rules, ranked members, or both."""
    draw_trial, is_ranked = ((draw_with_affinity, False), (draw, True), (draw_with_affinity, True))[seed % 3]
    return evolve(draw_trial(seed), is_ranked=is_ranked)


def draw_with_affinity(seed: int) -> Trial:
    trial, rng = draw(seed), stream(seed, "affinity")
    joins = tuple(Fault("register", 0, dice=rng.u64() >> 32) for _ in range(4))
    return evolve(trial, plan=_with_rules(trial.plan, rng), faults=joins + trial.faults, is_flat=False)


def _with_rules(plan: Plan, rng: SplitMix) -> Plan:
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
