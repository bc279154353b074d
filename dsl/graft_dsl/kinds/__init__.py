"""Node kinds. Each action in `graft.plan.actions` needs a module here, named after its key, that defines `KIND`."""

from __future__ import annotations

from importlib import import_module

from graft.plan.actions import ACTIONS
from graft_dsl.grammar.node_kind import NodeKind

KINDS: dict[str, NodeKind] = {name: import_module(f"{__name__}.{name}").KIND for name in ACTIONS}
