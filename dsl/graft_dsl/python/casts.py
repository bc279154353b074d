"""Keep the Python types of literals and params in the document of a flow, as calls of `as_type`.

The compiler consumes these calls (`graft_dsl.lowering`), so they never reach a plan.
"""

from __future__ import annotations

from typing import Any

from graft.expressions import Tree
from graft.plan.python_types import MAPPINGS, PythonType, parse_python_type, part_type


def cast_tree(tree: Tree, type_: PythonType) -> Tree:
    """Declare the type of `tree`, unless JSON represents it exactly."""
    return ("call", "as_type", (tree, ("const", str(type_))), ()) if type_.rich_names else tree


def list_tree(items: list[Tree]) -> Tree:
    """Build a list. Items that all have the same cast share one, which keeps a long list short."""
    casts = {item[2][1] if without_cast(item) is not item else None for item in items}
    match list(casts):
        case [("const", str(text))]:
            return ("call", "as_type", (("list", *map(without_cast, items)), ("const", f"list[{text}]")), ())
    return ("list", *items)


def narrow_cast(tree: Tree) -> Tree:
    """Move the cast of a record to the field that is read, which usually needs none."""
    match tree:
        case ("attr", ("call", "as_type", (inner, ("const", str(text))), _), name):
            try:
                type_ = parse_python_type(text)
            except ValueError:  # written by the user; the compiler reports it
                return tree
            if type_.names <= MAPPINGS:
                return cast_tree(("attr", inner, name), part_type(type_, name))
    return tree


def without_cast(tree: Any) -> Any:
    """Drop the cast around a value that is only passed on in its stored form."""
    return tree[2][0] if tree[:2] == ("call", "as_type") and len(tree[2]) == 2 else tree
