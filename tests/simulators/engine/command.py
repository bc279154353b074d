"""The command line of the engine simulator, `python -m tests.simulators --engine`, and trial shrinking."""

from __future__ import annotations

import argparse
import shlex
from collections import Counter
from collections.abc import Iterator
from functools import partial
from typing import Any

import attrs
from attrs import evolve

from graft.plan import Block, Node
from graft.sim.shrinking import Shrinker
from tests.simulators.engine.apps.backlog import draw_backlog
from tests.simulators.engine.apps.faults import draw_app
from tests.simulators.engine.apps.streams import draw_streams
from tests.simulators.engine.bugs import APP_BUGS, BUGS, STREAM_BUGS, find_bug
from tests.simulators.engine.late_trials import draw_late
from tests.simulators.engine.regions import draw_regional
from tests.simulators.engine.runner import TrialResult, run_trial
from tests.simulators.engine.trial import KINDS, Trial, draw, draw_with_hits, draw_with_placement, loads
from tests.simulators.shrinking import BoundedShrinker
from tests.simulators.sweeps import (
    BLOCK,
    add_budget_options,
    describe_seeds,
    limit_seeds,
    make_parser,
    map_blocks,
    select_seeds,
)

MIN_SEEDS_FOR_COVERAGE = 2_000
"""The number of seeds that must cover every fault kind."""

PLACEMENT_INTERVAL = 4
"""The default sweep also runs the trials with placement, hits and a `late` hook of one seed in this many."""

DRAWS = {
    "": draw,
    "--regions": draw_regional,
    "--placement": draw_with_placement,
    "--hits": draw_with_hits,
    "--late": draw_late,
    "--apps": draw_app,
    "--backlog": draw_backlog,
    "--streams": draw_streams,
}
"""The variants of a seed's trial, by the option that selects them."""


def shrink_trial(result: TrialResult, runs: int = 2000) -> TrialResult:
    """Return the smallest trial found in `runs` runs that fails the same check as `result`."""
    return BoundedShrinker(result, run_trial, lambda other: other.rule == result.rule, runs).repeat(_shrink_pass)


def _shrink_pass(shrinker: Shrinker[Trial, TrialResult]) -> None:
    shrinker.remove_faults(lambda best: best.trial.faults, lambda best, faults: evolve(best.trial, faults=faults))
    shrinker.try_cases(_smaller(shrinker.best.trial))


def _smaller(trial: Trial) -> Iterator[Trial]:
    if trial.noise:
        yield evolve(trial, noise=0)
    for number, block in enumerate(trial.plan.blocks):
        for smaller in _smaller_blocks(block):
            blocks = (*trial.plan.blocks[:number], smaller, *trial.plan.blocks[number + 1 :])
            yield evolve(trial, plan=evolve(trial.plan, blocks=blocks))


def _smaller_blocks(block: Block) -> Iterator[Block]:
    for section in ("nodes", "finals"):
        members: tuple[Node, ...] = getattr(block, section)
        for node in members:
            if len(members) > 1 or section == "finals":
                yield _with(block, section, tuple(_without(other, node.name) for other in members if other is not node))
        for i, node in enumerate(members):
            for smaller in _smaller_nodes(node):
                yield _with(block, section, (*members[:i], smaller, *members[i + 1 :]))
    yield from _with_defaults(block, ("outputs", "timeout_ms", "concurrency"))


def _without(node: Node, name: str) -> Node:
    """Remove a node's edges to the named node."""
    return evolve(
        node,
        needs=tuple(other for other in node.needs if other != name),
        after=tuple(other for other in node.after if other != name),
        catch=tuple(catch for catch in node.catch if catch.to != name),
    )


def _smaller_nodes(node: Node) -> Iterator[Node]:
    essential = {"name", "action", "returns", "doc", "labels"}
    yield from _with_defaults(node, tuple(field.name for field in attrs.fields(Node) if field.name not in essential))
    for name in (*node.needs, *node.after):
        if not any(catch.to == node.name for catch in node.catch):
            yield evolve(_without(node, name), catch=node.catch)


def _with_defaults(record: Any, names: tuple[str, ...]) -> Iterator[Any]:
    """Yield copies of a record with one field reset to its default."""
    defaults = {field.name: field.default for field in attrs.fields(type(record))}
    for name in names:
        if getattr(record, name) != defaults[name]:
            yield _with(record, name, defaults[name])


def _with(record: Any, name: str, value: Any) -> Any:
    return evolve(record, **{name: value})


def main(args: list[str]) -> int:
    parser = make_parser("python -m tests.simulators --engine", "Simulate the workflow engine.", seeds="0:500")
    add_budget_options(parser)
    variants = parser.add_mutually_exclusive_group()
    for flag, added in (
        ("--regions", "region losses and failovers"),
        ("--placement", "affinity rules or prices"),
        ("--hits", "cache hits of queued steps"),
        ("--late", "a `late` hook"),
        ("--apps", "an app's workers and releases"),
        ("--backlog", "an app whose runs wait on disk"),
        ("--streams", "an app whose workers lose their streams and reclaim their attempts"),
    ):
        text = f"add {added} to each seed"
        variants.add_argument(flag, dest="variant", action="store_const", const=flag, default="", help=text)
    options = parser.parse_args(args)
    if options.bugs:
        return _bugs(options.limit)
    if options.replay or options.shrink:
        return _replay(options.replay or options.shrink, shrink=bool(options.shrink), variant=options.variant)
    return _sweep(options)


def _sweep(options: argparse.Namespace) -> int:
    seeds = select_seeds(options)
    print(f"engine, seeds {seeds.start}:{seeds.stop}", flush=True)
    fired, commands, done, failures = Counter[str](), 0, 0, 0
    limited = limit_seeds(seeds, options.budget, options.at_least)
    for block in map_blocks(partial(run_seeds, variant=options.variant), limited, options.jobs):
        for variant, result in block:
            done += variant == options.variant
            commands, fired = commands + result.commands, fired + result.fired
            if result.rule:
                failures += 1
                seed = result.trial.seed
                print(f"\nseed {seed}: {result.text.strip()[-2000:]}", flush=True)
                print(f"  python -m tests.simulators --engine --shrink {seed} {variant}".rstrip(), flush=True)
        if not options.quiet and done % 1_000 < BLOCK:
            print(f"  {done} of {len(seeds)}, {failures} failed", flush=True)
    missing = sorted(KINDS.keys() - fired.keys()) if done >= MIN_SEEDS_FOR_COVERAGE else []
    print(describe_seeds(seeds, done))
    print(f"{done:,} seeds, {commands:,} commands, {failures} failed")
    if missing:
        print(f"not covered: {', '.join(missing)}")
    return 1 if failures or missing else 0


def run_seeds(seeds: list[int], *, variant: str = "") -> list[tuple[str, TrialResult]]:
    """Run the trials of some seeds, and return each result with its variant."""
    trials = [(variant, seed) for seed in seeds]
    if not variant:
        extra = (seed for seed in seeds if seed % PLACEMENT_INTERVAL == 0)
        trials += [(flag, seed) for seed in extra for flag in ("--placement", "--hits", "--late")]
    return [(flag, run_trial(DRAWS[flag](seed))) for flag, seed in trials]


def _replay(text: str, *, shrink: bool, variant: str) -> int:
    result = run_trial(loads(text) if text.startswith("{") else DRAWS[variant](int(text)))
    if shrink and result.rule:
        result = shrink_trial(result)
    print(result.text.strip() or "all invariants held")
    print(f"{result.commands} commands, {len(result.trial.faults)} faults")
    print(f"python -m tests.simulators --engine --replay {shlex.quote(result.trial.dumps())}")
    return 1 if result.rule else 0


def _bugs(limit: int) -> int:
    print("| bug | | seeds | detected by |\n| --- | --- | ---: | --- |", flush=True)
    is_complete = True
    for bug in BUGS + APP_BUGS + STREAM_BUGS:
        seeds, rule = find_bug(bug, 1_000_000, limit)
        is_complete &= bool(seeds)
        print(f"| {bug.name} | {bug.title} | {seeds or f'> {limit}'} | {rule.partition(':')[0]} |", flush=True)
    return 0 if is_complete else 1
