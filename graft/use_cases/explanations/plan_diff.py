"""Node-by-node comparison of two plans, reported with the keys of a flow file.

Plan records are flattened by reflection (`retry.attempts`, `env.ORDER_ID`), so new fields need no changes here.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Literal

import attrs
from attrs import frozen

from graft.expressions import render
from graft.plan import Block, Node, Plan
from graft.plan.quantities import render_duration
from graft.plan.types import render_type
from graft.use_cases.explanations.outline import describe_node, walk

Facts = dict[str, str]
STRUCTURAL_FIELDS = frozenset({"name", "nodes", "finals", "block", "directory", "all_blocks", "flow_paths"})
"""Fields that describe a record's position rather than its behaviour."""

_FILE_KEYS = {"computed_rate": "rate", "hooks": "on", "is_optional": "optional"}  # by the names that users know
_PARTS = "tuple[str | Tree, ...]"  # literals interleaved with expressions


@frozen
class PlanChange:
    """A change to one node, or to the flow itself if `path` is empty. `facts` maps keys to (old, new) values."""

    path: str
    change: Literal["added", "removed", "changed"]
    description: str = ""
    facts: dict[str, tuple[str | None, str | None]] = attrs.field(factory=dict)

    def record(self) -> dict[str, Any]:
        """Return the record for `graft diff --json`."""
        facts = {key: {"from": old, "to": new} for key, (old, new) in self.facts.items()}
        return {"type": "node" if self.path else "flow", "path": self.path, "change": self.change, "facts": facts}


def diff_plans(old: Plan, new: Plan) -> Iterator[PlanChange]:
    """Yield changes to the flow, then to nodes in the order of the new plan, then removals."""
    if facts := _differences(_flatten_flow(old), _flatten_flow(new)):
        yield PlanChange("", "changed", facts=facts)
    before, after = ({path: node for _, path, node, _ in walk(plan)} for plan in (old, new))
    for path, node in after.items():
        if path not in before:
            yield PlanChange(path, "added", f"{node.kind}  {describe_node(node)}".strip())
        elif facts := _differences(_flatten_node(old, before[path]), _flatten_node(new, node)):
            yield PlanChange(path, "changed", facts=facts)
    for path, node in before.items():
        if path not in after:
            yield PlanChange(path, "removed", node.kind)


def diff_records(old: Any, new: Any) -> dict[str, tuple[str | None, str | None]]:
    """Return the (old, new) values that differ between two declarations, such as schedules."""
    return _differences(dict(_flatten_fields(old, "", brief=True)), dict(_flatten_fields(new, "", brief=True)))


def plan_lines(plan: Plan) -> Iterator[str]:
    """Yield the non-default settings of the flow and of each node, one per line."""
    yield from _format_fields(_flatten_flow(plan, brief=True), "")
    for _, path, node, is_final in walk(plan):
        yield f"\n{path}{'  finally' if is_final else ''}"
        yield from _format_fields(_flatten_node(plan, node, brief=True), "    ")


def _format_fields(facts: Facts, indent: str) -> Iterator[str]:
    for key, value in facts.items():
        yield f"{indent}{key}: " + value.replace("\n", f"\n{indent}    ")


def _differences(old: Facts, new: Facts) -> dict[str, tuple[str | None, str | None]]:
    keys = dict.fromkeys([*old, *new])
    return {key: (old.get(key), new.get(key)) for key in keys if old.get(key) != new.get(key)}


def _flatten_flow(plan: Plan, *, brief: bool = False) -> Facts:
    return (
        {"name": plan.name}
        | dict(_flatten_fields(attrs.evolve(plan, blocks=()), "", brief))
        | _flatten_block(plan.root, brief)
    )


def _flatten_block(block: Block, brief: bool) -> Facts:
    """Flatten a block's declarations. Parameters, secrets and pools are keyed by name."""
    return dict(_flatten_fields(attrs.evolve(block, nodes=(), finals=()), "", brief))


def _flatten_node(plan: Plan, node: Node, *, brief: bool = False) -> Facts:
    index = node.action.opens()
    inner = {} if index is None else _flatten_block(plan.blocks[index], brief)
    return (
        {"kind": node.kind}
        | dict(_flatten_fields(node, "", brief))
        | {f"{key} inside": value for key, value in inner.items()}
    )


def _flatten_fields(record: Any, prefix: str, brief: bool) -> Iterator[tuple[str, str]]:
    """Yield a record's non-empty fields under their flow-file keys. `brief` also omits defaults."""
    for field in attrs.fields(type(record)):
        value = getattr(record, field.name)
        if (
            field.name in STRUCTURAL_FIELDS
            or value is None
            or value == ()
            or value == ""
            or (brief and value == field.default)
        ):
            continue
        key = f"{prefix}{_FILE_KEYS.get(field.name, field.name.removesuffix('_ms').rstrip('_'))}"
        # The first match decides. Parts, expressions and types are tuples too, so they precede the plain tuples.
        if field.name == "action":
            yield from _flatten_fields(value, prefix, brief)
        elif attrs.has(type(value)):
            yield from _flatten_record(value, key, brief)
        elif field.name == "computed_limits":  # These follow their placeholders, and so replace them.
            for name, tree in value:
                yield from _flatten_expression(tree, prefix + name)
        elif field.type == _PARTS:
            yield key, ", ".join(item if isinstance(item, str) else f"${{ {render(item)} }}" for item in value)
        elif "Tree" in str(field.type) and isinstance(value, tuple):
            yield from _flatten_expression(value, key)
        elif field.name in ("returns", "type"):
            yield key, render_type(value)
        elif field.name.endswith("_ms"):
            yield key, render_duration(value)
        elif isinstance(value, tuple) and attrs.has(type(value[0])):
            for number, item in enumerate(value):
                yield from _flatten_record(item, f"{key}.{getattr(item, 'name', number)}", brief)
        elif isinstance(value, tuple):
            yield key, ", ".join("=".join(map(str, item)) if isinstance(item, tuple) else str(item) for item in value)
        else:
            yield key, str(value)


def _flatten_record(record: Any, key: str, brief: bool) -> list[tuple[str, str]]:
    """Flatten a nested record. An empty one still counts, as in `retry = {}`."""
    return list(_flatten_fields(record, f"{key}.", brief)) or [(key, "{}")]


def _flatten_expression(tree: Any, key: str) -> Iterator[tuple[str, str]]:
    """Render an expression, or each entry of a table literal."""
    if tree[0] != "dict" or not all(name[0] == "const" for name, _ in tree[1:]):
        yield key, render(tree)
        return
    entries: Mapping[str, Any] = {str(name[1]): value for name, value in tree[1:]}
    for name, value in entries.items():
        yield f"{key}.{name}", render(value)
