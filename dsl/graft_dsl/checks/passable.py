"""Checks that the annotated types of a Python function can be passed between steps."""

from __future__ import annotations

from graft.plan.signature import Signature
from graft.plan.types import render_type
from graft_dsl.declarations import NodeDecl
from graft_dsl.grammar.node_kind import CheckContext
from graft_dsl.suggest import quoted


def check_passable(checks: CheckContext, node: NodeDecl, signature: Signature) -> None:
    """Report a result that cannot be stored, and a parameter that its JSON argument cannot be converted to."""
    target = quoted(node.keys["python"])
    arguments = getattr(node.keys.get("with"), "items", None)
    for name, cls in signature.unpassable:
        argument = arguments.get(name) if isinstance(arguments, dict) else None
        if name == "return" and not node.keys.get("pickle"):
            checks.flow.report.error(
                "GR309",
                f"{target} returns a {quoted(cls)}, which cannot be passed between tasks",
                (*node.at, "python"),
                suggestion="return plain data, register a codec with `graft.register_codec`, "
                "or enable `pickle` on the task",
            )
        elif argument is not None and "any" not in render_type(argument.type or "any") and argument.type != "record":
            checks.flow.report.error(
                "GR309",
                f"the parameter {quoted(name)} of {target} requires a {quoted(cls)}, which cannot be built from JSON",
                argument.at,
                suggestion="pass plain data, and create the object in the task",
            )
