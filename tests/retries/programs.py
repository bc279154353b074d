"""Small random async programs, as plain data. `flows.py` runs them, and `oracle.py` judges their results.

A program is a list of statements, each of the form `[kind, number, *parts]`. It has few features, because one fault
hides others.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from random import Random

WAITS = ("signal", "request", "decision")
CONCURRENT = ("nursery", "gather", "task group")
CANCELLING = ("race", "deadline")
NESTED = ("flow", "child", "shield", *CONCURRENT, *CANCELLING)
FEATURES = ("once", "checked", "flow", *WAITS, *NESTED, *CANCELLING)


class Generator:
    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._numbers = count(1)
        self.features = rng.sample(FEATURES, rng.randint(1, 4))
        self._undo_share = rng.choice((0, 0.4, 0.8))

    def program(self) -> list:
        rng = self._rng
        is_wrapped = rng.random() < 0.3
        program = self._block(rng.randint(1, 2), {*self.features})
        if is_wrapped:
            program = [["flow", next(self._numbers), program]]
        for _ in range(rng.randint(1, 2)):
            program.insert(rng.choice((rng.randint(0, len(program)), len(program))), ["outage", next(self._numbers)])
        if rng.random() < 0.5:
            # The undo of this step makes a retry go back past all the others.
            program.insert(0, ["act", next(self._numbers), "idempotent", True])
        return program

    def _block(self, depth: int, allowed: set[str]) -> list:
        return [self._statement(depth, allowed) for _ in range(self._rng.randint(1, 2))]

    def _statement(self, depth: int, allowed: set[str]) -> list:
        rng = self._rng
        kinds = [kind for kind in (*WAITS, *NESTED * (2 * depth)) if kind in allowed]
        kind = "outage" if rng.random() < 0.1 else rng.choice(["act", "act", *kinds])
        number = next(self._numbers)
        if kind == "act":
            effects = [effect for effect in ("once", "checked") if effect in allowed]
            return [kind, number, rng.choice(["idempotent", *effects]), rng.random() < self._undo_share]
        if kind not in NESTED:
            return [kind, number]
        if kind == "child":
            allowed = allowed - set(WAITS)
        if kind in CANCELLING:
            # A sub-flow that is cancelled loses its messages with or without a retry.
            allowed = allowed - set(WAITS if "flow" in allowed else ["decision"])
        width = rng.randint(2, 3) if kind in (*CONCURRENT, "race") else 1
        return [kind, number, *(self._block(depth - 1, allowed) for _ in range(width))]


def walk(block: list, around: tuple[str, ...] = ()) -> Iterator[tuple[list, tuple[str, ...]]]:
    """Yield each statement with the kinds of those around it."""
    for statement in block:
        yield statement, around
        if statement[0] in NESTED:
            for inner in statement[2:]:
                yield from walk(inner, (*around, statement[0]))
