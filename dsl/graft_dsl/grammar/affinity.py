"""The syntax of `affinity`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from graft.plan.records import AffinityRule
from graft_dsl.grammar.shapes import Fields, KeySpec, ListOf, Name, OneOf

_RULES = {
    "same_as": KeySpec(Name(), "run after this node, on the same member"),
    "apart_from": KeySpec(ListOf(Name()), "run after these nodes, on a member that ran none of them"),
    "spread": KeySpec(OneOf(("members", "zones")), "distribute the items of a map, or the nodes of a `group`, evenly"),
}
AFFINITY = Fields(
    {
        **_RULES,
        "group": KeySpec(Name("spread group"), "spread this node together with its siblings that have the same group"),
        "prefer": KeySpec(
            Fields(_RULES, "same_as", '{ spread = "zones" }', {"group": "set `group` next to `prefer`"}),
            "rules that apply only if a member that meets them is free",
        ),
    },
    shorthand="same_as",
    example='{ same_as = "build" }',
    elsewhere=dict.fromkeys(("required", "preferred"), "rules are required unless they are in `prefer = { … }`"),
)


def written_rules(value: Any) -> Iterator[tuple[tuple[str | int, ...], AffinityRule]]:
    """Yield the rules of an `affinity` value, each with its relative key path. The value may be unvalidated."""
    options = value if isinstance(value, dict) else {}
    for at, table in (((), value), (("prefer",), options.get("prefer"))):
        is_required = not at
        if isinstance(table, str):
            yield at, AffinityRule("same_as", table, is_required)
        if not isinstance(table, dict):
            continue
        if "same_as" in table:
            yield (*at, "same_as"), AffinityRule("same_as", table["same_as"], is_required)
        if isinstance(table.get("apart_from"), list):
            for index, name in enumerate(table["apart_from"]):
                yield (*at, "apart_from", index), AffinityRule("apart_from", name, is_required)
        if "spread" in table:
            yield (*at, "spread"), AffinityRule("spread", table["spread"], is_required, options.get("group", ""))


def written_anchors(value: Any) -> Iterator[tuple[tuple[str | int, ...], str]]:
    """Yield the node names in an `affinity` value, each with its key path relative to the node."""
    return ((("affinity", *at), rule.target) for at, rule in written_rules(value) if rule.kind != "spread")
