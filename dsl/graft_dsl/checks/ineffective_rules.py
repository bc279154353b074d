"""Warning GR212: settings that another rule makes ineffective.

Only keys set on the node itself are checked, since a default may well be ineffective on some nodes.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from graft.plan.error_types import matches
from graft.plan.joins import DEFAULT_JOIN
from graft.plan.quantities import render_duration
from graft_dsl.checks.joins import Outcome, Outcomes, may_start
from graft_dsl.checks.loops import find_ineffective_repeat
from graft_dsl.checks.reachability import RUN_AFTER_FAILURE_HINT
from graft_dsl.declarations import BlockDecl, Expr, FlowDecl, NodeDecl
from graft_dsl.suggest import format_names, quoted

_ANY_OUTCOME: Outcomes = frozenset({"ok", "bad", "skipped", "open"})
_BAD = frozenset({"failed", "timed_out", "cancelled"})
_DEADLINES = ("timeout", "total_timeout", "queue_timeout", "heartbeat")
_NO_WORK = ("value", "sleep", "until", "fail")  # The checks of reachability cover `fail`.

Finding = tuple[tuple[str | int, ...], str, str | None]
"""The key path within the node, the message and the hint."""


def report_ineffective_rules(flow: FlowDecl) -> None:
    for block in flow.blocks():
        for node in block.order:
            for path, message, suggestion in _find_ineffective(flow, block, node):
                flow.report.warning("GR212", message, (*node.at, *path), suggestion=suggestion)


def _find_ineffective(flow: FlowDecl, block: BlockDecl, node: NodeDecl) -> Iterator[Finding]:
    written = node.written
    if "retry" in written or "catch" in written:
        yield from _retry(node)
        yield from _catches(node)
        yield from _skips(node)
    if "tolerate" in written:
        yield from _tolerance(node)
    if "when" in node.keys:
        yield from _condition(block, node)
    if "join" in written and node.keys.get("join") == "all_done":
        yield from _all_done(node)
    if not written.keys().isdisjoint(_DEADLINES):
        yield from _deadlines(flow, block, node)
    if "repeat" in node.keys:
        yield from find_ineffective_repeat(block, node)


def _retry(node: NodeDecl) -> Iterator[Finding]:
    retry, written = node.keys.get("retry", {}), node.written.get("retry")
    if not isinstance(written, dict):
        return
    for index, pattern in enumerate(retry.get("on", ()) if "on" in written else ()):
        shadowing = next((never for never in retry.get("never", ()) if matches(never, pattern)), None)
        if shadowing is not None:
            yield ("retry", "on"), f"{quoted(pattern)} is never retried: `never` lists {quoted(shadowing)}", None
        elif pattern == "lost_member":
            yield (
                ("retry", "on", index),
                "`lost_member` has no effect here: a step is always restarted when its worker is lost",
                "use `max_lost` to limit restarts",
            )


def _catches(node: NodeDecl) -> Iterator[Finding]:
    catches = node.keys.get("catch", ()) if "catch" in node.written else ()
    for index, catch in enumerate(catches):
        on = catch.get("on", ())
        for earlier in catches[:index] if on else ():
            if all(any(matches(previous, pattern) for previous in earlier.get("on", ())) for pattern in on):
                to = quoted(earlier.get("to", "?"))
                yield (
                    ("catch", index, "on"),
                    f"this catch is never used: an earlier one sends these errors to {to}",
                    None,
                )
                break


def _skips(node: NodeDecl) -> Iterator[Finding]:
    """Find `retry` and `catch` patterns shadowed by `skip_on`."""
    codes = {f"exit.{code}" for code in node.keys.get("skip_on", ())}
    retry = node.keys.get("retry", {}) if isinstance(node.written.get("retry"), dict) else {}
    rules = [(("retry", key), retry.get(key, ())) for key in ("on", "never")]
    catches = node.keys.get("catch", ()) if "catch" in node.written else ()
    for path, patterns in (*rules, *((("catch", i, "on"), catch.get("on", ())) for i, catch in enumerate(catches))):
        for index, pattern in enumerate(patterns):
            if pattern in codes:
                yield (*path, index), f"{quoted(pattern)} is not a failure here: `skip_on` lists it", None


def _condition(block: BlockDecl, node: NodeDecl) -> Iterator[Finding]:
    """Find a `when` that tests for a dependency's failure, although the join would skip the node first."""
    when, join = node.keys.get("when"), node.keys.get("join", DEFAULT_JOIN)
    if not isinstance(when, Expr) or node.caught:
        return
    for part in when.tree[1:] if when.tree[0] == "and" else (when.tree,):
        name = _failed_need(part)
        others = [_ANY_OUTCOME] * (len(node.needs) - 1)
        if name in node.needs and not may_start(join, [frozenset[Outcome]({"bad"}), *others]):
            need = block.find(name or "")
            contained = need is None or need.keys.get("on_failure") == "continue" or "catch" in need.keys
            yield (
                ("when",),
                f"this is never true: {quoted(node.name)} is skipped when {quoted(name)} has failed",
                'set `join = "all_done"` here'
                + ("" if contained else f', and `on_failure = "continue"` on {quoted(name)} so that the run continues'),
            )
            return


def _all_done(node: NodeDecl) -> Iterator[Finding]:
    """Find an `all_done` whose dependencies either succeed or fail the scope, so that it never sees a failure."""
    # The compiler gives this join to the `value` steps that carry a loop's variables.
    if node.final or node.kind == "value":
        return
    if any(need.partial or need.skips_itself or "tolerate" in need.keys for need in node.needed):
        return
    if fallible := [need.name for need in node.needed if need.kind not in _NO_WORK]:
        yield (
            ("join",),
            f"`all_done` has no effect: {quoted(node.name)} does not run if {format_names(fallible, 'or')} fails",
            RUN_AFTER_FAILURE_HINT,
        )


def _failed_need(tree: Any) -> str | None:
    """Return the node whose failure `tree` tests for, e.g. `a` for `a.status == 'failed'`."""
    match tree:
        case ("compare", ("var", ref), (("==", ("const", str(status))),)) if status in _BAD:
            name, _, attribute = ref.partition(".")
            return name if attribute == "status" else None
        case ("compare", ("var", ref), (("!=", ("const", None)),)) | ("var", ref):
            name, _, attribute = ref.partition(".")
            return name if attribute == "error" else None
    return None


def _tolerance(node: NodeDecl) -> Iterator[Finding]:
    count, percent = node.keys.get("tolerate", (0, False))
    items: Expr | None = node.keys.get("for_each")
    if items is None or items.items is None or not items.items:
        return
    total = len(items.items)
    if percent and count and not total * count // 100:
        yield (
            ("tolerate",),
            f"{count}% of {total} item{'s' * (total != 1)} is less than one: the first failure fails the map",
            "use `tolerate = 1`",
        )
    elif not percent and count >= total:
        yield ("tolerate",), f"the map has {total} item{'s' * (total != 1)}: it can never fail", None


def _deadlines(flow: FlowDecl, block: BlockDecl, node: NodeDecl) -> Iterator[Finding]:
    """Find timeouts that are longer than an enclosing one."""
    enclosing = _scope_timeouts(flow, block, node)
    for key in _DEADLINES:
        if key not in node.written or not _is_constant(node, key):
            continue
        limits = [*enclosing, *_own_limits(node, key)]
        shorter = [(time, description) for time, description in limits if time < node.keys[key]]
        if shorter:
            time, description = min(shorter)
            yield (
                (key,),
                f"{render_duration(node.keys[key])} is longer than {description}, {render_duration(time)}",
                None,
            )


_ENCLOSING = {
    "timeout": ("total_timeout",),
    "queue_timeout": ("total_timeout",),
    "heartbeat": ("timeout", "total_timeout"),
}
"""Timeout key -> the keys of the same step that enclose it."""


def _is_constant(node: NodeDecl, key: str) -> bool:
    """Return whether a node has this timeout, and not as a template."""
    return isinstance(node.keys.get(key), int)


def _own_limits(node: NodeDecl, key: str) -> list[tuple[int, str]]:
    return [
        (node.keys[outer], f"the step's own `{outer}`")
        for outer in _ENCLOSING.get(key, ())
        if _is_constant(node, outer)
    ]


def _scope_timeouts(flow: FlowDecl, block: BlockDecl, node: NodeDecl) -> list[tuple[int, str]]:
    """Return the timeouts of the enclosing scopes. `finally` nodes are exempt from their scope's timeout."""
    timeouts: list[tuple[int, str]] = []
    scope: BlockDecl | None = block
    inner = node
    while scope is not None and not inner.final:
        if scope.owner is None:
            timeouts += [(flow.timeout_ms, "the `timeout` of the flow")] if flow.timeout_ms is not None else []
            break
        for key in ("timeout", "total_timeout"):
            if _is_constant(scope.owner, key):
                timeouts.append((scope.owner.keys[key], f"the `{key}` of the group {quoted(scope.owner.name)}"))
        inner, scope = scope.owner, scope.parent
    return timeouts
