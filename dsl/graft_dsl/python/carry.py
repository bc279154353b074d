"""Explicit loop-carried values: `scope("turn", carry={"n": 0})`.

Each value becomes two `value` steps of the scope, so the engine needs no support for it. `n_in` holds the value at the
start of an iteration, and `n` the value at its end. Inlining `n_in` would save a step, but a reference that outlives
the body, as in `until=before == turn.n`, would then read the new value.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

from graft_dsl.python.recording import NodeField, RecordedNode, call_site, current_recording, field_of
from graft_dsl.python.references import Misuse, Reference, fn, mentions, tree_of
from graft_dsl.python.snapshots import snapshot

MAX_INLINE_CHARS: Final = 1000
"""Keeps an initial value below the length limit of an expression."""


class CarriedValues:
    """The carried values of one scope. `current` maps each name to its value at this point of the flow function."""

    def __init__(self, initial: Any, reserved: Collection[str], *, is_mapped: bool) -> None:
        if not isinstance(initial, Mapping):
            raise Misuse("`carry` must be a dict of initial values", 'use `carry={"total": 0}`', code="GR604")
        self.current: dict[str, Any] = {}
        self._results: dict[str, RecordedNode] = {}
        for name, value in initial.items():
            if not isinstance(name, str) or not name.isidentifier() or name.startswith("_") or name in reserved:
                hint = "use an identifier that is not a method of a step"
                raise Misuse(f"a carried value cannot be named {name!r}", hint, code="GR604")
            reads_index = mentions(Reference(tree_of(value)), "index")  # which the loop shadows
            if reads_index and is_mapped:
                hint = "put the repeated scope inside the mapped one"
                raise Misuse(f"`index` is ambiguous in the initial value of `{name}`", hint, code="GR604")
            if reads_index or (len(repr(value)) > MAX_INLINE_CHARS and not is_mapped):
                self.current[name] = field_of(_add_value(f"{name}_initial", value), "out")
            else:
                self.current[name] = snapshot(value)

    def enter(self, scope: RecordedNode) -> None:
        """Declare the steps of each value, at the start of the body."""
        for name, initial in self.current.items():
            result = self._results[name] = _add_value(name, None)
            previous = field_of(scope, "out")[result.name]
            start = fn.default([previous], [initial])[0]  # in lists, because `default` would replace a carried None
            self.current[name] = field_of(_add_value(f"{name}_in", start), "out")

    def assign(self, scope: RecordedNode, name: str, value: Any) -> None:
        """Replace a value for the rest of the iteration, and for the next one."""
        if name not in self.current:
            hint = f'declare it: `scope("{scope.name}", carry={{"{name}": initial}})`'
            raise Misuse(f"the scope `{scope.name}` does not carry `{name}`", hint, code="GR608")
        flow = current_recording("`scope`")
        if flow.block is not scope.inner or flow.is_final:
            text = f"`{name}` can be assigned only directly in the `with` block of `{scope.name}`"
            raise Misuse(text, "assign the result of a nested block after that block", code="GR608")
        self.current[name] = Reference(tree_of(value))
        self._results[name].site = call_site()

    def step_name(self, name: str) -> str:
        """Return the step that holds a carried value. It is numbered if another step took the name first."""
        return self._results[name].name if isinstance(name, str) and name in self._results else name

    def exit(self, scope: RecordedNode) -> None:
        """Store the final values, at the end of the body."""
        for name, result in self._results.items():
            result.payload = self.current[name]
            if _reads_step_of(result.payload._tree, scope):
                # Skipping this step would carry None. With this join, the compiler asks for a default instead.
                result.kwargs["join"] = "all_done"
            result.block.nodes.remove(result)
            result.block.nodes.append(result)
            self.current[name] = field_of(result, "out")


def _add_value(name: str, value: Any) -> RecordedNode:
    return current_recording("`scope`").add("value", value, None, name)


def _reads_step_of(tree: Any, scope: RecordedNode) -> bool:
    if not isinstance(tree, NodeField):
        return isinstance(tree, tuple) and any(_reads_step_of(part, scope) for part in tree)
    owner = tree.node.block.owner
    while owner is not None and owner is not scope:
        owner = owner.block.owner
    return owner is scope and tree.field == "out"
