"""Memoization of pure functions of plans, for a process that opens many stores with the same ones.

The engine process of `app.testing()` registers all flows of an app for every test. Elsewhere this is off, because a
member has its own caches, which release a plan when no run needs it.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any, Final

from graft.utilities.caches import BoundedDict

MAX_RESULTS: Final = 16_384


class PlanMemo:
    def __init__(self) -> None:
        self.is_enabled = False
        self._results = BoundedDict[Hashable, Any](limit=MAX_RESULTS)

    def call[T](self, key: Hashable, function: Callable[..., T], *arguments: object) -> T:
        """Call a function, unless its result for `key` is known. The result must be immutable."""
        if not self.is_enabled:
            return function(*arguments)
        result: T | None = self._results.get((function, key))
        if result is None:
            result = function(*arguments)
            self._results[function, key] = result
        return result


plan_memo: Final = PlanMemo()
