"""Static evaluation of join rules.

The rules in `graft.plan.joins` are evaluated against every possible outcome of a node's dependencies, so the checks
need no separate knowledge of each rule.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cache, lru_cache
from itertools import product
from typing import Literal

from graft.plan.joins import READY, RULES, Join

Outcome = Literal["ok", "bad", "skipped", "open"]
"""The state of a dependency. "open" means unfinished."""

Outcomes = frozenset[Outcome]
Counts = tuple[int, int, int]


def may_start(join: Join, needs: Iterable[Outcomes]) -> bool:
    """Return whether some combination of the possible outcomes satisfies the join."""
    return _evaluate(join, tuple(needs))[0]


def may_not_start(join: Join, needs: Iterable[Outcomes]) -> bool:
    """Return whether some combination of the possible outcomes does not satisfy the join."""
    return _evaluate(join, tuple(needs))[1]


@lru_cache(maxsize=256)  # counting would dominate most checks
def _evaluate(join: Join, needs: tuple[Outcomes, ...]) -> tuple[bool, bool]:
    """Return whether the rule can be READY, and whether it can be anything else."""
    return _evaluate_groups(join, frozenset(Counter(needs).items()))


@cache
def _evaluate_groups(join: Join, groups: frozenset[tuple[Outcomes, int]]) -> tuple[bool, bool]:
    needs = sum(count for _, count in groups)
    results = set()
    for parts in product(*(tuple(_distributions(outcomes, count)) for outcomes, count in groups)):
        ok, bad, skipped = (sum(column) for column in zip(*parts, strict=True)) if parts else (0, 0, 0)
        results.add(RULES[join].decide(needs, ok, bad, skipped) == READY)
    return True in results, False in results


def _distributions(outcomes: Outcomes, count: int) -> Iterator[Counts]:
    """Yield outcome counts for `count` equivalent dependencies.

    Rules only compare counts, so the extremes suffice: all the same, or all but one.
    """
    for most in outcomes:
        yield _counts({most: count})
        if count > 1:
            yield from (_counts({most: count - 1, one: 1}) for one in outcomes if one != most)


def _counts(tally: dict[Outcome, int]) -> Counts:
    return tally.get("ok", 0), tally.get("bad", 0), tally.get("skipped", 0)


@cache
def waits_for_all(join: Join) -> bool:
    """Return whether the join waits for every dependency to finish."""
    return not may_start(join, [frozenset[Outcome]({"ok", "bad", "skipped"}), frozenset[Outcome]({"open"})])
