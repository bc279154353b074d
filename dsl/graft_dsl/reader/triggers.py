"""Checking and building of `[[triggers]]`. Like schedules, they are not part of the plan."""

from __future__ import annotations

import glob
import os
import re
from contextlib import suppress
from typing import Final

from graft.errors import ExpressionError
from graft.expressions import Tree, walk
from graft.plan import DeclaredSecret
from graft.plan.deployment import LOCAL_NAME, MAX_TRIGGERS, SIGNATURE_HEADERS, DeclaredTrigger, TriggerKind
from graft_dsl.checks.expression_types import ExpressionTyper
from graft_dsl.declarations import FlowDecl, StartRuleDecl
from graft_dsl.diagnostics import At
from graft_dsl.grammar.triggers import ANY_EVENT_TYPE, KIND_KEYS, event_type, is_join, kinds_in, names_in
from graft_dsl.reader.start_rules import NAME_FORM, check_params, params_tree
from graft_dsl.suggest import quoted

DEFAULT_SETTLE_MS: Final = 10_000

_EVENT_FIELD: Final = re.compile(r"trigger\.(" + "|".join(name for name, _ in ANY_EVENT_TYPE[1]) + r")\b")
_INVALID_TEXT: Final = (
    ("header", r"[^A-Za-z0-9_-]", "a header name, without a colon or a value"),
    ("marker", r"[/\\*?\0]", 'a suffix for the name of the file, such as ".done"'),
    ("file", r"/$", 'a pattern for files, such as "incoming/*"'),
    ("file", r"^~|://|\\|\0|\{.*,.*\}", "a local path with `/` separators, and the wildcards `*`, `?`, `[…]` or `**`"),
    ("file", r"[^/]\*\*|\*\*[^/]", '`**` as a whole path component, as in "incoming/**/*.csv"'),
    ("flow", r"[/\s]|\.(toml|py)$", "the `name` of a flow, not its file"),
)
"""Values that could never produce an event: the key, a pattern that finds the mistake, and what is expected."""


def check_triggers(flow: FlowDecl) -> None:
    if len(flow.triggers) > MAX_TRIGGERS:
        flow.report.error("GR521", f"a flow can have at most {MAX_TRIGGERS} triggers", flow.triggers[-1].at, part="key")
    seen: dict[str, At] = {}
    for trigger in flow.triggers:
        kinds = kinds_in(trigger.written)
        if len(kinds) != 1:
            message = "a trigger needs exactly one of `webhook`, `file` and `flow`"
            flow.report.error("GR521", message, trigger.at, part="key")
            continue
        _check_name(flow, trigger, trigger.keys.get("name", kinds[0]), seen)
        _check_keys(flow, trigger, kinds[0])
        if kinds[0] == "webhook":
            _check_secret(flow, trigger)
            _check_header(flow, trigger)
        _check_expressions(flow, trigger)
        _check_event_reads(flow, trigger)


def _check_name(flow: FlowDecl, trigger: StartRuleDecl, name: str, seen: dict[str, At]) -> None:
    if not LOCAL_NAME.fullmatch(name):
        flow.report.error("GR017", f"invalid trigger name {quoted(name)}", (*trigger.at, "name"), expected=NAME_FORM)
    elif name in seen:
        flow.report.error(
            "GR018",
            f"duplicate trigger name {quoted(name)}",
            trigger.at,
            part="key",
            suggestion="give each trigger its own `name`",
            notes=[("the other one is here", seen[name], "key", None)],
        )
    seen.setdefault(name, trigger.at)


def _check_keys(flow: FlowDecl, trigger: StartRuleDecl, kind: TriggerKind) -> None:
    report, keys, at = flow.report, trigger.keys, trigger.at
    for owner, owned in KIND_KEYS.items():
        for key in owned:
            if key in trigger.written and owner != kind:
                report.error("GR023", f"`{key}` requires `{owner}`", (*at, key), part="key")
    for key, mistake, expected in _INVALID_TEXT:
        for text in names_in(keys, key):
            if re.search(mistake, text):
                report.error("GR521", f"invalid `{key}` {quoted(text)}", (*at, key), expected=expected)
    if kind == "flow" and is_join(trigger.written):
        if "match" not in trigger.written:
            suggestion = 'name the params that identify the data, as in match = ["day"]; with [], any runs match'
            report.error("GR521", "a list of flows needs `match`", (*at, "flow"), suggestion=suggestion)
        if "status" in trigger.written:
            message = "a trigger with `match` fires only on successes"
            report.error("GR521", message, (*at, "status"), part="key", suggestion="remove `status`")
    if flow.name in names_in(keys, "flow"):
        report.error("GR521", "a flow cannot trigger itself", (*at, "flow"), suggestion="use `repeat` or a schedule")


def _check_secret(flow: FlowDecl, trigger: StartRuleDecl) -> None:
    suggestion = 'set secret = "HOOK", and declare HOOK = { env = "HOOK_SECRET" } in `[secrets]`'
    if "secret" not in trigger.written:
        flow.report.error("GR521", "a webhook needs a `secret`", trigger.at, part="key", suggestion=suggestion)
    elif "secret" in trigger.keys and trigger.keys["secret"] not in flow.secrets:
        message = "`secret` must name one of the flow's secrets"
        flow.report.error("GR521", message, (*trigger.at, "secret"), suggestion=suggestion)


def _check_header(flow: FlowDecl, trigger: StartRuleDecl) -> None:
    """Report a `header` that does not go with the scheme. With `token` or `hmac`, released flows may have one."""
    keys, at = trigger.keys, (*trigger.at, "header")
    if "header" not in keys or "webhook" not in keys:
        return
    scheme, header = keys["webhook"], keys["header"].lower()
    owner = next((name for name, headers in SIGNATURE_HEADERS.items() if header in headers), None)
    fix = "remove `header`" if owner is None else f'set webhook = "{owner}", and remove `header`'
    if scheme in SIGNATURE_HEADERS:
        if owner != scheme:
            message = f"the scheme `{scheme}` reads its signature from {SIGNATURE_HEADERS[scheme][0].title()}"
            flow.report.error("GR521", message, at, suggestion=fix)
    # Some senders put a plain HMAC in `Webhook-Signature`. They send no `Webhook-Id`, so they need a `delivery_id`.
    elif owner is not None and not (header == "webhook-signature" and "delivery_id" in keys):
        message = f"`{scheme}` cannot verify the timestamped signature in {header.title()}, and rejects every delivery"
        flow.report.warning("GR522", message, at, suggestion=fix)


def _check_expressions(flow: FlowDecl, trigger: StartRuleDecl) -> None:
    typing = ExpressionTyper(flow, only={"trigger": event_type(trigger.written)})
    check_params(flow, typing, trigger, "trigger", "GR521")
    if "when" in trigger.keys:
        typing.type_of(None, None, trigger.keys["when"], "bool", "`when`")
    if (delivery_id := trigger.keys.get("delivery_id")) is None:
        return
    typing.expect_strings(None, None, [delivery_id], "`delivery_id`")
    if delivery_id.constant:
        message = "with a constant `delivery_id`, only the first delivery would start a run"
        flow.report.error("GR521", message, delivery_id.at, suggestion='delivery_id = "${ trigger.body.id }"')


def _check_event_reads(flow: FlowDecl, trigger: StartRuleDecl) -> None:
    """Warn about expressions that are valid, but do not read the event."""
    params = trigger.keys.get("params")
    values = list(params.items.values()) if params is not None and isinstance(params.items, dict) else []
    for expr in values:
        match expr.tree:
            case ("const", str(text)) if _EVENT_FIELD.match(text):
                message = "this param gets the text itself, not a value from the event"
                flow.report.warning("GR523", message, expr.at, suggestion=f'"${{ {text} }}"')
    for expr in [*values, *filter(None, map(trigger.keys.get, ("when", "delivery_id")))]:
        with suppress(ExpressionError):  # it is too deep, which has been reported
            for name in filter(None, map(_header_name, walk(expr.tree))):
                if name != name.lower():
                    message = f"header names are in lower case, so {quoted(name)} is never found"
                    flow.report.warning("GR523", message, expr.at, suggestion=f"use {quoted(name.lower())}")


def _header_name(tree: Tree) -> str | None:
    """Return the name of the header that an expression looks up, if it does."""
    match tree:
        case (
            ("attr", table, str(name))
            | ("index", table, ("const", str(name)))
            | ("compare", ("const", str(name)), (("in" | "not in", table),))
        ) if table == ("attr", ("var", "trigger"), "headers"):
            return name
    return None


def build_triggers(flow: FlowDecl) -> tuple[DeclaredTrigger, ...]:
    return tuple(_trigger(flow, trigger) for trigger in flow.triggers)


def _secret(flow: FlowDecl, name: str) -> DeclaredSecret:
    """Return a secret's source. A file is located by its absolute path, since bundles omit it."""
    secret = flow.secrets[name]
    if secret.source == "env":
        return DeclaredSecret(name, "env", secret.ref)
    return DeclaredSecret(name, "file", os.path.join(os.path.realpath(flow.base), secret.ref))


def _trigger(flow: FlowDecl, trigger: StartRuleDecl) -> DeclaredTrigger:
    keys = trigger.keys
    [kind] = kinds_in(keys)
    name = keys.get("name", kind)
    source = keys[kind]
    if is_join(keys):
        kind = "join"
        source = " ".join(names_in(keys, "flow"))
    if kind == "file":
        source = os.path.normpath(os.path.join(glob.escape(os.path.realpath(flow.base)), source))
    statuses = set(keys.get("status", ("succeeded",) if kind == "flow" else ()))
    if "failed" in statuses:
        statuses.add("timed_out")  # as for the `failure` hook
    return DeclaredTrigger(
        name=name,
        kind=kind,
        source=source,
        params=params_tree(flow, trigger),
        when=keys["when"].tree if "when" in keys else None,
        secret=_secret(flow, keys["secret"]) if "secret" in keys else None,
        header="" if source in SIGNATURE_HEADERS else keys.get("header", "").lower(),
        delivery_id=keys["delivery_id"].tree if "delivery_id" in keys else None,
        settle_ms=keys.get("settle", DEFAULT_SETTLE_MS if kind == "file" and "marker" not in keys else 0),
        statuses=tuple(sorted(statuses)),
        marker=keys.get("marker", ""),
        match=tuple(names_in(keys, "match")),
    )
