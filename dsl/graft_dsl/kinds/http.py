"""The `http` kind: an HTTP request."""

from __future__ import annotations

import re
from typing import Any

from graft.plan.actions import HttpAction
from graft_dsl.declarations import BlockDecl, Expr, NodeDecl
from graft_dsl.grammar.modifiers import OUTPUT, OUTPUT_PATH
from graft_dsl.grammar.node_kind import CheckContext, NodeKind
from graft_dsl.grammar.shapes import Anything, Fields, KeySpec, OneOf, TableOf, TemplateText
from graft_dsl.kinds.commands import check_output, path

SCHEME = re.compile("https?://", re.IGNORECASE)
METHODS = ("GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS")


def check(checks: CheckContext, block: BlockDecl, node: NodeDecl) -> Any:
    request, typing = node.keys.get("http", {}), checks.typing
    for key in ("url", "bearer", "body"):
        if key in request:
            typing.expect_strings(block, node, [request[key]], f"`{key}`")
    if "url" in request:
        _check_scheme(checks, node, request["url"])
    for key in ("headers", "query"):
        if key in request:
            typing.expect_strings(block, node, request[key].items.values(), f"`{key}`")
    if "json" in request:
        typing.type_of(block, node, request["json"])
        if "body" in request:
            checks.flow.report.error(
                "GR020", "`json` and `body` are mutually exclusive", (*node.at, "http", "body"), part="key"
            )
    if node.keys.get("output") == "files":
        message = '`output = "files"` is not supported for HTTP requests'
        checks.flow.report.error("GR013", message, (*node.at, "output"), suggestion='output = "file"')
    return check_output(checks, block, node, "json")


def _check_scheme(checks: CheckContext, node: NodeDecl, url: Expr) -> None:
    """Require an HTTP scheme, unless an expression could supply it."""
    first = url.tree[1] if url.tree[0] == "format" else url.tree
    text = first[1] if first[0] == "const" else None
    if not isinstance(text, str) or SCHEME.match(text) or (first is not url.tree and len(text) < len("https://")):
        return
    method, _, rest = text.partition(" ")
    full = f'"https://{text}"' if text[:1].isalnum() else None
    at = (*node.at, "http")
    checks.flow.report.error(
        "GR019",
        "the URL must start with `https://` or `http://`",
        (*at, "url") if isinstance(node.written.get("http"), dict) else at,
        suggestion=f'{{ method = "{method}", url = "{rest}" }}' if method in METHODS and rest else full,
    )


def build(node: NodeDecl, numbers: dict[int, int]) -> HttpAction:
    request = node.keys["http"]
    fields: dict[str, Any] = {key: value.tree if isinstance(value, Expr) else value for key, value in request.items()}
    get = node.keys.get
    return HttpAction(**fields, output=get("output", "json"), output_path=path(get("output_path")))


KIND = NodeKind(
    "http",
    Fields(
        {
            "method": KeySpec(OneOf(METHODS, "GET"), "the HTTP method"),
            "url": KeySpec(TemplateText("a URL"), "the request URL", required=True),
            "headers": KeySpec(TableOf(TemplateText()), "additional headers"),
            "query": KeySpec(TableOf(TemplateText()), "query parameters"),
            "bearer": KeySpec(TemplateText(), "a token for the `Authorization` header"),
            "json": KeySpec(Anything(), "the body, sent as JSON"),
            "body": KeySpec(TemplateText(), "the body, sent as text"),
        },
        shorthand="url",
        example='{ method = "POST", url = "https://example.com/orders", json = { id = "${ params.id }" } }',
        elsewhere={
            key: f"move `{key}` out of `http` and onto the node"
            for key in ("output", "timeout", "retry", "returns", "catch", "when", "needs")
        },
    ),
    "an HTTP request",
    'http = { url = "https://example.com/orders/${ params.id }" }',
    check,
    build,
    (OUTPUT, OUTPUT_PATH),
    defaults=("headers", "query", "bearer"),
)
