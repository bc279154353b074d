"""The records that the expression front end hands out."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import cached_property
from typing import Any

from msgspec import Struct

Tree = tuple[Any, ...]
Span = tuple[int, int]


class Problem(Struct, frozen=True):
    """One thing that is wrong with a text. `start` and `end` are offsets in it, in characters; never empty."""

    code: str
    message: str
    start: int
    end: int
    wanted: str | None = None
    got: str | None = None
    suggestion: str | None = None


def in_order(problems: Sequence[Problem]) -> tuple[Problem, ...]:
    """`problems` by their places in the text."""
    return tuple(sorted(problems, key=lambda each: (each.start, each.end))) if problems else ()


class Parsed(Struct, frozen=True, dict=True):
    """An expression or a template that was read.

    `tree` is always a tree; where the text is wrong, `problems` says so and a null stands in for the part that cannot
    be read. `refs` are the variables that the tree reads, by their full names (`fetch.out`, `params`, `secrets.TOKEN`).
    """

    text: str
    tree: Tree
    refs: frozenset[str] = frozenset()
    problems: tuple[Problem, ...] = ()
    # Trees are shared by nobody before they are handed out, so the identity of a part tells its place in the text.
    parts: Sequence[Tree] = ()
    offsets: Sequence[int] = ()  # start and end of each of `parts`
    broken: Collection[int] = ()

    def span(self, tree: Tree) -> Span:
        """Where a part of `self.tree` stands in the text."""
        start, end = self._spans.get(id(tree), (0, len(self.text)))
        return start, max(end, start + 1)

    @cached_property
    def _spans(self) -> dict[int, Span]:
        """Made when first asked for, which is only where something is wrong, or in an editor."""
        return dict(zip(map(id, self.parts), zip(self.offsets[::2], self.offsets[1::2], strict=True), strict=True))
