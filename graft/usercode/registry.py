"""Node types that installed packages register under the `graft.nodes` entry point group.

A flow refers to them by name, as in `python = "planner"`.
"""

from __future__ import annotations

from typing import Final

import msgspec

GROUP: Final = "graft.nodes"


class RegisteredNode(msgspec.Struct, frozen=True):
    """A registered node type. `target` is `package.module:name`; `package` is the distribution and its version."""

    name: str
    target: str
    package: str


def registered_nodes() -> dict[str, RegisteredNode]:
    """Return the registered node types by name, without importing them."""
    from importlib.metadata import entry_points  # slow to import, and rarely needed

    nodes = {}
    for entry in entry_points(group=GROUP):
        package = "" if entry.dist is None else f"{entry.dist.name} {entry.dist.version}"
        nodes[entry.name] = RegisteredNode(entry.name, f"{entry.module}:{entry.attr}", package)
    return dict(sorted(nodes.items()))
