"""Node types that installed packages offer: `[project.entry-points."graft.nodes"]` names them.

A flow calls such a type by its name (`python = "planner"`), wherever its code is.
"""

from __future__ import annotations

from typing import Final

import msgspec

GROUP: Final = "graft.nodes"


class RegisteredNode(msgspec.Struct, frozen=True):
    """`target` is `package.module:name`; `package` is who offers it, with its version."""

    name: str
    target: str
    package: str


def registered() -> dict[str, RegisteredNode]:
    """All that can be found, by name. Nothing of them is imported."""
    from importlib.metadata import entry_points  # takes a tenth of the start of a flow, and hardly any needs it

    found = {}
    for each in entry_points(group=GROUP):
        package = "" if each.dist is None else f"{each.dist.name} {each.dist.version}"
        found[each.name] = RegisteredNode(each.name, f"{each.module}:{each.attr}", package)
    return dict(sorted(found.items()))
