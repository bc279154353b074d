"""The copies of a sub-flow whose secret params are filled by reference.

A call with `with = { key = "${ secrets.staging }" }` opens a copy of the sub-flow that has no param `key`. The copy
declares the caller's secret, and reads it wherever the original reads `params.key`. The plan thus holds only ordinary
declared secrets, which workers resolve and redact, and the engine has nothing to evaluate or store.

Passing a reference as the param's value at run time would need no copies, but would change replicated behaviour.
`graft_dsl.checks.passed_secrets` has verified that every use of the param accepts a secret.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from attrs import evolve

from graft.plan import Block, DeclaredSecret, Node
from graft.plan.actions import FlowAction
from graft_dsl.checks.passed_secrets import param_name
from graft_dsl.checks.secrets import passed_arguments, secret_name
from graft_dsl.declarations import FlowDecl, NodeDecl

Bindings = tuple[tuple[str, DeclaredSecret], ...]
"""The params of a flow that are filled by reference, sorted by name, each with its secret."""


def bindings_of_call(flow: FlowDecl, bindings: Bindings, call: NodeDecl) -> Bindings:
    """Return the bindings that a call gives its sub-flow. `bindings` are those of the calling `flow`."""
    assert call.flow is not None
    received = dict(bindings)
    passed = []
    for param, argument in sorted(passed_arguments(call).items()):
        if (name := secret_name(argument.tree)) is not None:
            secret = DeclaredSecret(name, flow.secrets[name].source, flow.secrets[name].ref)  # type: ignore[arg-type]
        elif (name := param_name(argument.tree)) in received:
            secret = received[name]
        else:
            continue
        passed.append((param, _rebased(secret, flow, call.flow).passed_as(param)))
    return tuple(passed)


def _rebased(secret: DeclaredSecret, caller: FlowDecl, sub_flow: FlowDecl) -> DeclaredSecret:
    """Make the path of a secret's file relative to the sub-flow, whose directory may be behind a link."""
    directory = os.path.relpath(os.path.realpath(caller.base), os.path.realpath(sub_flow.base))
    if secret.source != "file" or directory == ".":
        return secret
    return evolve(secret, ref=os.path.join(directory, secret.ref))


def bind_block(block: Block, bindings: Bindings) -> Block:
    """Replace the bound params by their secrets, in a flow's own block or that of one of its groups."""
    if not bindings:
        return block
    secrets = dict(bindings)
    return evolve(
        block,
        nodes=tuple(_bind_node(node, secrets) for node in block.nodes),
        finals=tuple(_bind_node(node, secrets) for node in block.finals),
        params=tuple(param for param in block.params if param.name not in secrets),
        secrets=(*block.secrets, *secrets.values()) if block.kind == "flow" else (),
    )


def _bind_node(node: Node, secrets: Mapping[str, DeclaredSecret]) -> Node:
    action = node.action
    if isinstance(action, FlowAction):
        entries = (entry for entry in action.with_[1:] if param_name(entry[1]) not in secrets)
        action = evolve(action, with_=("dict", *entries))
    else:
        action = evolve(action, **{field: _bind_tree(getattr(action, field), secrets) for field in action.secrets})
    check = node.check and _bind_node(node.check, secrets)
    undo = node.undo and _bind_node(node.undo, secrets)
    return evolve(node, action=action, check=check, undo=undo)


def _bind_tree(tree: Any, secrets: Mapping[str, DeclaredSecret]) -> Any:
    if not isinstance(tree, tuple):
        return tree
    if (name := param_name(tree)) is not None and name in secrets:
        return ("var", f"secrets.{secrets[name].name}")
    return tuple(_bind_tree(part, secrets) for part in tree)
