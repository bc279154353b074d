"""The interface that each module in `graft_dsl.kinds` implements."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
from attrs import define

from graft.plan.actions import Action
from graft_dsl.checks.expression_types import ExpressionTyper
from graft_dsl.checks.signatures import Signatures
from graft_dsl.declarations import BlockDecl, FlowDecl, NodeDecl
from graft_dsl.grammar.modifiers import Modifier
from graft_dsl.grammar.shapes import Shape


@define(eq=False)
class CheckContext:
    """The context passed to a kind's `check` function."""

    flow: FlowDecl
    typing: ExpressionTyper
    signatures: Signatures


Check = Callable[[CheckContext, BlockDecl, NodeDecl], Any]
"""Checks a node and returns the type of its `out`. Invalid keys have already been dropped."""

Build = Callable[[NodeDecl, dict[int, int]], Action]
"""Builds the action of a checked node, given the plan index of each block by `id`."""


class NodeKind(msgspec.Struct, frozen=True):
    """The definition of a node kind. `shape` describes the value of its key.

    `modifiers` are kind-specific. `also` lists task or scope modifiers that it accepts despite being neither.
    `defaults` lists the keys of its table that `[defaults.KIND]` may set.
    """

    name: str
    shape: Shape
    doc: str
    example: str
    check: Check
    build: Build
    modifiers: tuple[Modifier, ...] = ()
    defaults: tuple[str, ...] = ()
    is_mapped: bool = True  # takes `for_each`
    also: tuple[str, ...] = ()
