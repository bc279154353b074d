"""Comparisons in interleaved rounds: the order of turns, their progress, and the tables of their results.

Identical processes can differ in speed by 15% for as long as they live. So every round starts new ones, and a twin of
one system takes part as the control. A difference that the twin also shows is noise.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
from collections.abc import Collection, Iterator, Sequence
from functools import partial
from statistics import median
from typing import Final

TWIN: Final = "twin-"  # the prefix of a twin's name

Rounds = dict[str, list[float]]
"""The cost of one workload in each round, by the name of the system. Less is faster."""


def in_turn(names: Sequence[str], index: int) -> Iterator[str]:
    """Return the order of a round. Reversing it shares out the effect of work that a system does after its turn."""
    return reversed(names) if index % 2 else iter(names)


def show_progress(text: str) -> None:
    """Replace the progress line. A file cannot be rewritten, so it gets a dot instead."""
    print(f"\r\x1b[K{text}" if sys.stderr.isatty() else ".", end="", file=sys.stderr, flush=True)


def end_progress() -> None:
    print("\r\x1b[K" if sys.stderr.isatty() else "\n", end="", file=sys.stderr, flush=True)


def speed_up(rounds: Rounds, name: str, baseline: str) -> float:
    return median(rounds[baseline]) / median(rounds[name])


def twin_spread(rounds: Rounds, name: str) -> float:
    """Return the largest share by which a system and its twin differed in one round."""
    return max(max(pair) / min(pair) for pair in zip(rounds[name], rounds[TWIN + name], strict=True)) - 1


def format_twin(rounds: Rounds, name: str) -> str:
    return f"{speed_up(rounds, name, TWIN + name):.2f} (spread {twin_spread(rounds, name):.0%})"


def format_speed_up(ratio: float, target: float | None) -> str:
    if target is None:
        return f"{ratio:.2f}"
    return f"{ratio:.2f} (target {target:.3g}{', missed' if ratio < target else ''})"


def print_header(*titles: str) -> None:
    print()
    print_row(*titles)
    print_row("---", *["---:"] * (len(titles) - 1))


def print_row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def add_selection(parser: argparse.ArgumentParser, option: str, known: Collection[str]) -> None:
    """Add an option that takes comma-separated names, and selects all of them by default."""
    names = list(known)
    parser.add_argument(option, type=partial(_parse_names, names), default=names, help=f"some of {', '.join(names)}")


def _parse_names(known: Collection[str], text: str) -> list[str]:
    """Return the comma-separated names in the order of `known`."""
    names = text.split(",")
    if unknown := set(names) - set(known):
        raise argparse.ArgumentTypeError(f"no {', '.join(sorted(unknown))}; there are {', '.join(known)}")
    return [name for name in known if name in names]


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def prepare_process() -> None:
    """Give the systems their default settings, and stop them if this process is terminated."""
    for variable in [variable for variable in os.environ if variable.startswith("GRAFT_")]:
        del os.environ[variable]
    # Without cached bytecode, every process of the extracted release would compile its imports.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
