"""Time and memory limits for evaluation.

Operations bound time; one takes tens of nanoseconds, and at most about 200. Straight-line code is not counted, since
its source bounds it. Loops are charged for their body on each iteration, and functions for the values they visit. Bytes
bound memory: allocations are charged in advance and never refunded.

A value with shared parts, such as `[[x] * 100] * 100`, is small in memory but expensive to traverse. `Meter.visit`
therefore charges for a full traversal before a value is compared, sorted, hashed or encoded.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Flag, auto
from typing import Any, Final

import msgspec

from graft.errors import BudgetExceeded, ExpressionError

MAX_VALUE_DEPTH = 100


class Strictness(Flag):
    """The misleading values and flows that are errors.

    A run keeps the strictness that it began with, because a new error would start its undos. Messages and cleanup
    allow null, and searches allow everything.

    Invariant: strictness only adds errors. An evaluation that succeeds has the same value at every level.
    """

    LENIENT = 0
    TEXT = auto()  # text such as "false" in a truth test, or compared with the number that it spells
    NULL = auto()  # null in a string
    BOOLEANS = auto()  # text that is compared with the boolean that it spells
    GUARDS = auto()  # a conditional `fail` or an approval in TOML that no step waits for (`graft_dsl.checks.gates`)
    STRICT = TEXT | NULL | BOOLEANS | GUARDS


GUARD_STRICTNESS: Final = Strictness.BOOLEANS | Strictness.GUARDS
"""The strictness that a run lacks if it began before `GUARD_RULES`."""

UNREAD: Final[Any] = object()
"""The sentinel for a variable that has not been looked up yet."""


class Budget(msgspec.Struct, frozen=True):
    """Limits of one evaluation. The defaults let a map of 10,000 items compute its inputs from all of them."""

    max_operations: int = 1_000_000
    max_bytes: int = 16 * 1024 * 1024


DEFAULT_BUDGET = Budget()


class Meter:
    """The state of one evaluation: its variable lookup, variable slots and remaining budget."""

    __slots__ = ("budget", "has_tags", "lookup", "operations", "size", "slots", "strictness")

    def __init__(
        self, lookup: Callable[[str], Any], budget: Budget, slots: int, strictness: Strictness = Strictness.STRICT
    ) -> None:
        self.lookup = lookup
        self.strictness = strictness
        self.budget = budget
        self.slots = [UNREAD] * slots
        self.operations = budget.max_operations
        self.size = budget.max_bytes
        self.has_tags = False  # whether any value so far contains a tag

    def spend(self, operations: int, size: int = 0) -> None:
        """Charge the budget before doing the work. Raises BudgetExceeded."""
        self.operations -= operations
        self.size -= size
        if self.operations < 0 or self.size < 0:
            raise self.exceeded()

    def exceeded(self) -> BudgetExceeded:
        if self.operations < 0:
            return BudgetExceeded(
                f"the expression is too expensive: more than {self.budget.max_operations:,} operations"
            )
        return BudgetExceeded(f"the expression uses too much memory: more than {self.budget.max_bytes:,} bytes")

    def visit(self, value: Any, times: int = 1) -> int:
        """Charge for a full traversal of `value`, counting shared parts repeatedly, and return its size.

        The size approximates the Python objects, which are larger than the JSON unless strings need escapes. Raises
        BudgetExceeded, or ExpressionError beyond `MAX_VALUE_DEPTH`.
        """
        remaining = self.operations // times
        count = size = depth = 0
        level = [value]
        while level:
            inner: list[Any] = []
            for item in level:
                if isinstance(item, str):
                    size += 49 + len(item)
                elif isinstance(item, list):
                    count += len(item)
                    size += 56 + 8 * len(item)
                    if count > remaining:
                        break
                    inner += item
                elif isinstance(item, dict):
                    count += 2 * len(item)
                    size += 64 + 100 * len(item) + sum(map(len, item))
                    if count > remaining:
                        break
                    inner += item.values()
                else:
                    size += 32
            if count > remaining or depth > MAX_VALUE_DEPTH:
                break
            depth += 1
            level = inner
        if depth > MAX_VALUE_DEPTH:
            raise ExpressionError(f"the value is nested deeper than {MAX_VALUE_DEPTH} levels")
        self.spend((count + 1 + size // 1024) * times)
        return size
