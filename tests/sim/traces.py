"""Determinism check across processes and Python versions.

    python -m tests.sim.traces                             1,000 seeds per tier, under two different hash seeds
    python -m tests.sim.traces --python /usr/bin/python3   also compare with that interpreter
    python -m tests.sim.traces examples/hello --core 50    only this flow

Reports the first divergence of the first differing seed, and exits with code 1.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from typing import Any, Final

from attrs import frozen

from graft.engine import Applied
from graft.engine.commands import AttemptSettled, Command
from graft.sim.flow.sweep import FlowSimulator
from graft.sim.flow.world import FlowWorld, quiet_members
from graft.sim.tiers import CORE, FULL
from graft.sim.trace import Record
from graft.testing.simulation import TestedFlow
from tests.sim.sweep import example_flows
from tests.support.traces import RetainingTrace

ME: Final = ("-m", "tests.sim.traces")


@frozen
class Player:
    """A runner of seeds in subprocesses. `python` is the command prefix, without this module's options."""

    python: tuple[str, ...]
    hash_seed: str

    def start(self, *words: str) -> subprocess.Popen[str]:
        environment = {**os.environ, "PYTHONHASHSEED": self.hash_seed}
        return subprocess.Popen([*self.python, *words], env=environment, stdout=subprocess.PIPE, text=True)

    def __str__(self) -> str:
        return f"{self.python[0]} with PYTHONHASHSEED={self.hash_seed}"


def compare(players: Sequence[Player], words: Sequence[str]) -> str:
    """Describe the first divergence, or return an empty string. `words` are the arguments that select seeds."""
    outputs = [_output(process) for process in [player.start("--hashes", *words) for player in players]]
    for player, lines in zip(players[1:], outputs[1:], strict=True):
        for one, other in zip(outputs[0], lines, strict=True):
            if one != other:
                flow, tier, seed, _ = one.split()
                processes = [candidate.start("--records", flow, tier, seed) for candidate in (players[0], player)]
                parted = first_divergence(*(list(map(json.loads, _output(process))) for process in processes))
                return f"{flow}, {tier}, seed {seed} is another run on {player} than on {players[0]}:\n  {parted}"
    return ""


def first_divergence(one: list[Record], other: list[Record]) -> str:
    """Describe the first difference between two complete traces, or return ""."""
    for position, (a, b) in enumerate(zip(one, other, strict=False)):
        if a != b:
            before = one[position - 1] if position else None
            return f"record {position}: {a} != {b}, after {before}"
    if len(one) != len(other):
        return f"one ends after {min(len(one), len(other))} records, the other has {max(len(one), len(other))}"
    return ""


def _output(process: subprocess.Popen[str]) -> list[str]:
    output, _ = process.communicate()
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, process.args)
    return output.splitlines()


# Subprocess side


def simulator(flow: str, tier: str) -> FlowSimulator:
    return TestedFlow.of(flow, None, (), tier).simulator


def hashes(flows: Sequence[str], counts: dict[str, int]) -> Iterator[str]:
    """Yield one line per seed. `counts` gives the total over all flows, by tier."""
    for tier, count in counts.items():
        for number, flow in enumerate(flows):
            seeds = range(number, count, len(flows))
            if seeds:
                sim = simulator(flow, tier)
                yield from (f"{flow} {tier} {seed} {sim.run_seed(seed).trace_hash}" for seed in seeds)


def records(flow: str, tier: str, seed: int) -> list[Any]:
    """Return the full trace of a run, including step results."""
    sim = simulator(flow, tier)
    world, trace = FlowWorld(sim.scenario, sim.trial(seed)), RetainingTrace()
    world.cluster.trace, on_applied = trace, world.cluster.applied

    def note(index: int, command: Command, applied: Applied) -> None:
        on_applied(index, command, applied)
        if isinstance(command, AttemptSettled):
            trace.add((index, command.status, (command.value or b"").decode()))

    world.cluster.applied = note  # type: ignore[method-assign]
    with quiet_members():
        world.simulate()
    return trace.records()


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.traces", description="Compare runs of the same seeds.")
    parser.add_argument("flows", metavar="FLOW", nargs="*", help="these, not the examples")
    parser.add_argument("--core", metavar="N", type=int, default=1_000, help="seeds on the cores of the members")
    parser.add_argument("--full", metavar="N", type=int, default=1_000, help="seeds on the members as they are")
    parser.add_argument("--python", metavar="FILE", action="append", default=[], help="compare with this Python, too")
    parser.add_argument("--hashes", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--records", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.records:
        flow, tier, seed = options.flows
        print(*map(json.dumps, records(flow, tier, int(seed))), sep="\n")
        return 0
    flows = options.flows or example_flows()
    if options.hashes:
        print(*hashes(flows, {CORE: options.core, FULL: options.full}), sep="\n")
        return 0
    players = [Player((sys.executable, *ME), "1"), Player((sys.executable, *ME), "2")]
    players += [Player((python, *ME), "3") for python in options.python]
    parted = compare(players, [*flows, "--core", str(options.core), "--full", str(options.full)])
    print(parted or f"{options.core:,} and {options.full:,} seeds: the same runs in {len(players)} processes")
    return 1 if parted else 0


if __name__ == "__main__":
    sys.exit(main())
