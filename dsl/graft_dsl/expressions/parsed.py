"""Results of parsing an expression."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import cached_property
from typing import Any

from msgspec import Struct

Tree = tuple[Any, ...]
Span = tuple[int, int]


class Problem(Struct, frozen=True):
    """An error in an expression. `start` and `end` are character offsets of a non-empty span."""

    code: str
    message: str
    start: int
    end: int
    expected: str | None = None
    got: str | None = None
    suggestion: str | None = None


def sort_problems(problems: Sequence[Problem]) -> tuple[Problem, ...]:
    return tuple(sorted(problems, key=lambda problem: (problem.start, problem.end))) if problems else ()


class Parsed(Struct, frozen=True, dict=True):
    """A parsed expression or template.

    Invalid parts of `tree` are replaced by null and listed in `problems`. `refs` holds the full names of the variables
    it reads, such as `fetch.out` and `secrets.TOKEN`.
    """

    text: str
    tree: Tree
    refs: frozenset[str] = frozenset()
    problems: tuple[Problem, ...] = ()
    # Subtrees are never shared, so their identity determines their span.
    parts: Sequence[Tree] = ()
    offsets: Sequence[int] = ()  # start and end of each of `parts`
    broken: Collection[int] = ()

    def span(self, tree: Tree) -> Span:
        """Return the source span of a subtree."""
        start, end = self._spans.get(id(tree), (0, len(self.text)))
        return start, max(end, start + 1)

    @cached_property
    def _spans(self) -> dict[int, Span]:
        """Built lazily, since only diagnostics and editors need spans."""
        return dict(zip(map(id, self.parts), zip(self.offsets[::2], self.offsets[1::2], strict=True), strict=True))
