"""The record of the calls that a flow function makes.

Checking and conversion happen later, in `graft_dsl.python.documents`, so that workers can import a flow's module
without loading the compiler.
"""

from __future__ import annotations

import sys
from contextvars import ContextVar
from types import CodeType
from typing import Any, Final

from attrs import define, field, frozen

from graft_dsl.grammar.names import sanitize_name
from graft_dsl.python.references import Misuse, Reference, is_internal
from graft_dsl.python.snapshots import snapshot

MAX_STEPS: Final = 20_000
"""Stops an infinite loop in about a second."""


@frozen(eq=False)
class CallSite:
    """A bytecode position in user code."""

    code: CodeType
    offset: int


def call_site() -> CallSite:
    """Return the innermost call site outside this package."""
    frame = sys._getframe(1)
    while frame.f_back is not None and is_internal(frame.f_globals):
        frame = frame.f_back
    return CallSite(frame.f_code, frame.f_lasti)


@frozen(eq=False)
class Argument:
    """An argument value and where it was passed."""

    value: Any
    site: CallSite
    argument: int | str


@define(eq=False)
class RecordedNode:
    """A declared step.

    Options come from `keys` (the decorator), then `kwargs` (the call), then `overrides` (chained methods), in
    increasing precedence. `shift` is the offset of `args` within the source call. If `args_optional`, the function may
    accept fewer arguments.
    """

    name: str
    kind: str
    payload: Any = field(converter=snapshot)
    site: CallSite
    block: RecordedBlock
    args: tuple[Any, ...] = field(default=(), converter=snapshot)
    kwargs: dict[str, Any] = field(factory=dict, converter=snapshot)
    keys: dict[str, Argument] = field(factory=dict)
    shift: int = 0
    args_optional: bool = False
    overrides: dict[str, Argument] = field(factory=dict, init=False)
    after: list[Argument] = field(factory=list, init=False)
    catches: list[Argument] = field(factory=list, init=False)
    inner: RecordedBlock | None = field(default=None, init=False)
    must_repeat: bool = field(default=False, init=False)  # a scope with `carry`
    carried: tuple[str, Any] | None = field(default=None, init=False)  # see `ScopeWatch.carried`


@define(eq=False)
class RecordedBlock:
    """The steps of one scope. `owner` is the group, or None at the top level."""

    owner: RecordedNode | None = None
    nodes: list[RecordedNode] = field(factory=list, init=False)
    finals: list[RecordedNode] = field(factory=list, init=False)


@frozen(eq=False)
class NodeField:
    """A reference to a step's field, such as `out`, before its name is resolved in the reader's scope."""

    node: RecordedNode
    field: str


@frozen(eq=False)
class AttachedCall:
    """A function call attached to a step, such as its `undo`."""

    function: Any
    args: tuple[Any, ...] = field(converter=snapshot)
    kwargs: dict[str, Any] = field(converter=snapshot)
    args_optional: bool


@define(eq=False)
class Recording:
    """The recording of one flow function.

    `flows` is shared across a plan, and maps each function's `id` to its recording, or to None while in progress.
    """

    flow: Any
    flows: dict[int, Recording | None]
    root: RecordedBlock = field(factory=RecordedBlock, init=False)
    block: RecordedBlock = field(init=False)
    is_final: bool = field(default=False, init=False)
    secrets: dict[str, Argument] = field(factory=dict, init=False)
    result: Any = field(default=None, init=False)
    _names: dict[str, int] = field(factory=dict, init=False)
    _steps: int = field(default=0, init=False)

    def __attrs_post_init__(self) -> None:
        self.block = self.root

    def add(self, kind: str, payload: Any, name: str | None, default: str, **more: Any) -> RecordedNode:
        """Add a step. If `name` is None, derive a unique one from `default`."""
        self._steps += 1
        if self._steps > MAX_STEPS:
            raise Misuse(
                f"the flow has more than {MAX_STEPS:,} steps",
                "use `.map(items)`, which counts as one step",
                code="GR603",
            )
        name = self._unique_name(sanitize_name(default)) if name is None else name
        self._names.setdefault(name, 1)
        node = RecordedNode(name, kind, payload, call_site(), self.block, **more)
        (self.block.finals if self.is_final else self.block.nodes).append(node)
        return node

    def _unique_name(self, name: str) -> str:
        candidate = name
        while candidate in self._names:
            self._names[name] += 1
            candidate = f"{name}_{self._names[name]}"
        return candidate


recording: ContextVar[Recording | None] = ContextVar("recording", default=None)


def current_recording(caller: str) -> Recording:
    """Return the active recording, or raise Misuse outside a flow."""
    active = recording.get()
    if active is None:
        raise Misuse(f"{caller} was called outside a flow", "call it in a function decorated with `@flow`")
    return active


def field_of(node: RecordedNode, name: str) -> Reference:
    return Reference(("var", NodeField(node, name)))
