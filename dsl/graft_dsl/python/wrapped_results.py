"""Find the reads of a sub-flow's single return value through a scope.

Calling a sub-flow unwraps its `result` output, but the result of a scope holds the whole record of outputs. Released
flows rely on that record, so such a read gets a warning instead of being unwrapped.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from graft_dsl.declarations import MAPPING
from graft_dsl.python.casts import without_cast
from graft_dsl.python.recording import NodeField, RecordedNode, Recording
from graft_dsl.python.references import Misuse
from graft_dsl.python.steps import is_table


def find_wrapped_results(tree: Any) -> Iterator[Misuse]:
    """Yield a warning for each such read in an unresolved tree, unless it selects `result` itself."""
    if not isinstance(tree, tuple):
        return
    source, name = _selection(tree)
    if name == "result" and _wraps_result(_step_read_by(source)):
        return
    if name and (node := _step_read_by(tree)) is not None and _wraps_result(node):
        levels = (tree[0] == "call") + (not MAPPING.isdisjoint(node.options()))
        hints = (
            "append `.result`",
            'append `.column("result")`',
            'pass it to `value("NAME", …)` in the scope, and read NAME',
        )
        yield Misuse(f'through its scope, the sub-flow `{name}` gives `{{"result": …}}`', hints[levels], code="GR612")
    else:
        for part in tree:
            yield from find_wrapped_results(part)


def _selection(tree: Any) -> tuple[Any, str]:
    """Split the selection of a field or a column into its operand and the name, which is otherwise empty."""
    match tree:
        case ("attr", source, str(name)) | ("index", source, ("const", str(name))):
            return source, name
        case ("call", "column", (source, ("const", str(name))), _):
            return source, name
    return None, ""


def _step_read_by(tree: Any) -> RecordedNode | None:
    """Return the step whose result `tree` reads, for one item or for all."""
    tree = without_cast(tree)
    source, name = _selection(tree)
    if name:
        scope = _step_read_by(source)
        steps = scope.inner.nodes if scope is not None and scope.inner is not None else []
        return next((step for step in steps if step.name == name), None)
    match tree:
        case ("var", NodeField(node, "out")):
            return node
        case ("index" | "slice", source, *_):
            return _step_read_by(source)
    return None


def _wraps_result(node: RecordedNode | None) -> bool:
    flow = None if node is None else node.payload
    return isinstance(flow, Recording) and flow.result is not None and not is_table(flow.result)
