"""The `wait` kind: a wait for an approval or a signal."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import msgspec

from graft.plan.actions import WaitAction
from graft.plan.calls import SIGNAL_NAME, SIGNAL_NAME_RULE
from graft.plan.types import optional
from graft_dsl.declarations import MISSING, BlockDecl, Expr, NodeDecl
from graft_dsl.grammar.modifiers import Modifier
from graft_dsl.grammar.node_kind import CheckContext, NodeKind
from graft_dsl.grammar.shapes import Anything, Fields, Form, KeySpec, ListOf, Name, OneOf, TemplateText, Text
from graft_dsl.suggest import quoted

APPROVAL, SIGNAL = "approval", "signal"
REQUIRED_MODE = {"ask": APPROVAL, "fields": APPROVAL, "by": APPROVAL, "signal": SIGNAL, "returns": SIGNAL}

ROLES = ("operator", "author")
"""The roles that may control runs."""

_RESERVED_FIELDS = ("approved", "by", "at")
_NAME = re.compile(r"(token:)?[^\s:]+")  # the holder of an API token is `token:NAME`


def check(checks: CheckContext, block: BlockDecl, node: NodeDecl) -> Any:
    mode, report = node.keys.get("wait"), checks.flow.report
    for key, expected in REQUIRED_MODE.items():
        if mode is not None and key in node.written and mode != expected:
            report.error("GR022", f'{quoted(key)} requires `wait = "{expected}"`', (*node.at, key), part="key")
            node.keys.pop(key, None)
    if "ask" in node.keys:
        checks.typing.expect_strings(block, node, [node.keys["ask"]], "a question")
    for index, approver in enumerate(node.keys.get("by", ())):
        _check_approver(checks, node, index, approver)
    if "signal" in node.keys and not SIGNAL_NAME.fullmatch(node.keys["signal"]):
        at = (*node.at, "signal")
        report.error("GR017", f"invalid signal name {quoted(node.keys['signal'])}", at, expected=SIGNAL_NAME_RULE)
    for name in node.keys.get("fields", {}):
        if name in _RESERVED_FIELDS:
            report.error("GR018", f"the field name {quoted(name)} is reserved", (*node.at, "fields", name), part="key")
        elif node.keys["fields"][name].secret:
            at = (*node.at, "fields", name, "secret")
            report.error("GR022", "a field cannot be secret: responses are stored as results", at)
    on_timeout = node.keys.get("on_timeout", {})
    if "then" in on_timeout and "value" in on_timeout:
        report.error("GR020", "`on_timeout` takes `then` or `value`, not both", (*node.at, "on_timeout"), part="key")
    if "value" in on_timeout:
        checks.typing.type_of(block, node, on_timeout["value"], _timeout_value_type(node), "`on_timeout`")
    return ("record", tuple(_approval_fields(node))) if mode == APPROVAL else "any"


def _check_approver(checks: CheckContext, node: NodeDecl, number: int, approver: str) -> None:
    kind, _, name = approver.partition(":")
    if kind == "role" and name not in ROLES:
        role = checks.flow.report.closest(name, ROLES)
        guess = role and f"role:{role}"
        text = f"{quoted(name)} is not a role that can approve"
    elif kind not in ("role", "name") or not _NAME.fullmatch(name):
        guess = (
            f"{'role' if approver in ROLES else 'name'}:{approver}"
            if _NAME.fullmatch(approver) and ":" not in approver
            else None
        )
        text = f"invalid approver {quoted(approver)}"
    else:
        return
    suggestion = guess and f'did you mean "{guess}"?'
    expected = '"role:operator", "role:author" or "name:ann"'
    checks.flow.report.error("GR013", text, (*node.at, "by", number), expected=expected, suggestion=suggestion)


def _approval_fields(node: NodeDecl) -> Iterator[tuple[str, Any]]:
    for name, field in node.keys.get("fields", {}).items():
        yield name, field.type
    yield from (("approved", "bool"), ("by", "string"), ("at", "datetime"))


def _timeout_value_type(node: NodeDecl) -> Any:
    """Return the type of `on_timeout.value`, in which fields with defaults are optional."""
    if node.keys.get("wait") != APPROVAL:
        return node.keys.get("returns")
    fields = node.keys.get("fields", {})
    required = {name for name, field in fields.items() if field.default is MISSING}
    return (
        "record",
        tuple((name, type if name in required else optional(type)) for name, type in _approval_fields(node)),
    )


def build(node: NodeDecl, numbers: dict[int, int]) -> WaitAction:
    get = node.keys.get
    question, on_timeout, mode = get("ask"), get("on_timeout", {}), node.keys["wait"]
    return WaitAction(
        mode,
        ask=None if question is None else question.tree,
        fields=tuple(map(_field, get("fields", {}).values())),
        by=tuple(get("by", ())),
        signal=get("signal", node.name) if mode == SIGNAL else "",
        on_timeout="value" if "value" in on_timeout else on_timeout.get("then", "fail"),
        default=on_timeout["value"].tree if isinstance(on_timeout.get("value"), Expr) else None,
    )


def _field(field: Any) -> Any:
    return field.record(None if field.default is MISSING else msgspec.json.encode(field.default).decode())


def _key(name: str, shape: Any, doc: str, example: str, wants: str | None = None) -> Modifier:
    return Modifier(name, shape, "opt-in", "kind-specific", doc, example, requires=wants)


KIND = NodeKind(
    "wait",
    OneOf((APPROVAL, SIGNAL)),
    "a wait for a human approval or an external signal",
    'wait = "approval"',
    check,
    build,
    modifiers=(
        _key("ask", TemplateText("a question"), "the prompt for the approver", 'ask = "Ship ${ params.version }?"'),
        _key(
            "fields",
            Form(),
            "the fields of the approval form, declared like params",
            'fields = { note = { type = "string", default = "" } }',
        ),
        _key(
            "by",
            ListOf(Text(), min_length=1),
            "who may approve (default: anyone who may control runs)",
            'by = ["role:operator"]',
        ),
        _key("signal", Name("signal"), "the signal name (default: the node name)", 'signal = "paid"'),
        _key(
            "on_timeout",
            Fields(
                {
                    "then": KeySpec(OneOf(("fail", "skip"), "fail"), "the node's outcome"),
                    "value": KeySpec(Anything(), "succeed with this result instead"),
                },
                shorthand="then",
                example="{ value = { approved = false } }",
            ),
            "what to do when `timeout` expires",
            'on_timeout = "skip"',
            wants="timeout",
        ),
    ),
    also=("timeout", "returns", "repeat"),
)
