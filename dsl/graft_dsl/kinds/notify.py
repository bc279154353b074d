"""The `notify` kind: a message to a chat, mail or paging service, sent with Apprise."""

from __future__ import annotations

from typing import Any, Final

from graft.plan.actions import NotifyAction
from graft_dsl.declarations import BlockDecl, Expr, NodeDecl
from graft_dsl.expressions.parser import parse_template
from graft_dsl.grammar.node_kind import CheckContext, NodeKind
from graft_dsl.grammar.shapes import Fields, KeySpec, OneOf, TemplateText

LEVELS: Final = ("info", "success", "warning", "failure")
HOOK_MESSAGES: Final = {
    "success": ("success", "${ run.name } succeeded", "Run ${ run.id } succeeded."),
    "failure": ("failure", "${ run.name } failed", "Run ${ run.id } failed: ${ run.error.title }"),
    "waiting": ("warning", "${ run.name } needs attention", "${ run.id }/${ run.step.path }: ${ run.step.reason }"),
    "give_up": ("failure", "${ run.name } gave up", "${ run.id }/${ run.step.path }: ${ run.step.reason }"),
    "anomaly": ("warning", "${ run.name } has an anomaly", "Run ${ run.id }: ${ run.anomaly.message }"),
    "late": ("warning", "${ run.name } is late", "${ run.late.message }"),
}
"""The default level, title and body, by hook."""


def check(checks: CheckContext, block: BlockDecl, node: NodeDecl) -> Any:
    keys, report, at = node.keys.get("notify", {}), checks.flow.report, (*node.at, "notify")
    for key in ("url", "title", "body"):
        if key in keys:
            checks.typing.expect_strings(block, node, [keys[key]], f"`{key}`")
    written = node.written.get("notify")
    if "url" in keys and keys["url"].tree[0] == "const" and "://" not in str(keys["url"].tree[1]):
        url_at = (*at, "url") if isinstance(written, dict) else at
        report.error("GR019", "expected an Apprise URL, such as `slack://…` or `mailtos://…`", url_at)
    elif keys and not _is_hook(node) and not (isinstance(written, dict) and "body" in written):
        report.error("GR019", "`notify` needs a `body`, except in a hook", at, suggestion=KIND.example)
    return "none"


def _is_hook(node: NodeDecl) -> bool:
    return bool(node.at[:1] == ("on",))


def build(node: NodeDecl, numbers: dict[int, int]) -> NotifyAction:
    fields: dict[str, Any] = {}
    if _is_hook(node):
        level, title, body = HOOK_MESSAGES[node.name]
        fields = {"level": level, "title": parse_template(title).tree, "body": parse_template(body).tree}
    fields |= {key: value.tree if isinstance(value, Expr) else value for key, value in node.keys["notify"].items()}
    return NotifyAction(**fields)


KIND = NodeKind(
    "notify",
    Fields(
        {
            "url": KeySpec(TemplateText("a URL"), "an Apprise URL, or several separated by spaces", required=True),
            "title": KeySpec(TemplateText(), "the title or subject; a hook has a default"),
            "body": KeySpec(TemplateText(), "the message, as plain text; required except in a hook"),
            "level": KeySpec(OneOf(LEVELS), "the severity: `info`, or in a hook that of its event, by default"),
        },
        shorthand="url",
        example='{ url = "json://127.0.0.1:8525", body = "The report is ready." }',
        elsewhere={key: f"move `{key}` out of `notify` and onto the node" for key in ("timeout", "retry", "when")},
    ),
    "a notification by chat, mail or pager",
    'notify = { url = "json://127.0.0.1:8525", body = "The report is ready." }',
    check,
    build,
)
