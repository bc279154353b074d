"""Whether a step's result matters, for a user who has to supply it."""

from __future__ import annotations

import msgspec

from graft.plan import Block, Node
from graft.plan.actions import PythonAction
from graft.plan.codec import encode_node
from graft.plan.types import problems, render_type


def readers(block: Block, name: str) -> list[str]:
    """Return the nodes of a block that read the result of its node `name`."""
    nodes = (*block.nodes, *block.finals)
    return [node.name for node in nodes if node.name != name and _reference(name) in encode_node(node)]


def expected_result(block: Block, node: Node) -> str:
    """Return the type of a node's result, or "" if nothing suggests that it has one other than null.

    A plan does not hold the annotations of Python functions, so any of them may return a value.
    """
    if node.returns is not None and problems(node.returns, None):
        return render_type(node.returns)
    is_output = _reference(node.name) in msgspec.json.encode(block.outputs)
    return "any" if isinstance(node.action, PythonAction) or is_output or readers(block, node.name) else ""


def _reference(name: str) -> bytes:
    return f'["var","{name}.out"]'.encode()  # matches at any depth of an encoded expression
