"""The typing environment of an expression."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from msgspec import Struct

from graft.expressions.trees import Tree
from graft.plan.types import Type


class ExpressionScope(Struct, frozen=True):
    """The variables in scope.

    Attributes:
        types: Types by full variable name, such as `params` or `fetch.out`.
        maybe_absent: Variables that may have no value, and so require `default()`.
        nodes: The visible node names, for suggestions.
        forbidden: The reason why a variable or prefix (`secrets`) is not allowed here. Overrides `types`.
        not_null: Optional paths narrowed by an enclosing condition.
    """

    types: Mapping[str, Type]
    maybe_absent: Collection[str] = frozenset()
    nodes: Collection[str] = ()
    forbidden: Mapping[str, str] = {}
    not_null: frozenset[Tree] = frozenset()

    def reason(self, name: str) -> str | None:
        """Return the reason why `name` is forbidden, or None."""
        return self.forbidden.get(name) or self.forbidden.get(name.partition(".")[0])
