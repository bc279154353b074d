"""Type checking of expressions in the context of a flow.

This module works out which variables are in scope, their types, and which may be absent. `graft_dsl.expressions` then
checks the expression, and the result is cached on it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec
from attrs import define, field
from msgspec.structs import replace

from graft.expressions.trees import Tree, free_vars, node_text, walk
from graft.plan.artifacts import FILE, as_received
from graft.plan.types import (
    assignable,
    convert,
    element_type,
    field_type,
    head,
    infer,
    optional,
    render_type,
    required,
    union,
)
from graft_dsl.checks.dependencies import (
    FIELDS,
    index_source,
    item_names,
    reads_previous_iteration,
    ref_span,
    resolve_node,
)
from graft_dsl.checks.effects import is_undone_after_timeout
from graft_dsl.checks.null_strings import allows_null, is_guarded, is_in_finally
from graft_dsl.checks.reachability import PresenceAnalysis
from graft_dsl.checks.secrets import NO_SECRETS, PASSING_HINT, is_passed_secret, may_be_secret
from graft_dsl.declarations import BlockDecl, Expr, FlowDecl, NodeDecl
from graft_dsl.diagnostics import MAX_SUGGESTIONS, NoteAt
from graft_dsl.expressions import ExpressionScope, Problem, check, facts
from graft_dsl.reader.values import describe_value
from graft_dsl.suggest import format_names, quoted, with_article

ERROR: Any = (
    "record",
    (
        ("type", "string"),
        ("title", "string"),
        ("detail", "string"),
        ("node", "string"),
        ("attempt", "int"),
        ("cause", ("list", "record")),
    ),
)
STATUS: Any = ("enum", ("succeeded", "failed", "skipped", "cancelled", "timed_out", "pending"))
"""A `finally` node sees `pending` for nodes that never started."""
RUN_STATUS: Any = ("enum", ("succeeded", "failed", "cancelled", "timed_out", "running"))
"""A group's `finally` nodes see `running`."""
RUN: Any = ("record", (("id", "string"), ("name", "string"), ("started_at", "datetime")))
STEP: Any = ("record", (("path", "string"), ("reason", "string")))
ANOMALY: Any = (
    "record",
    (
        *((name, "string") for name in ("kind", "node", "path", "message")),
        *(("value", "int"), ("usual", "int"), ("is_running", "bool")),
    ),
)
RUN_IN_HOOK: Any = {
    "success": (),
    "failure": (("error", ERROR),),
    "waiting": (("step", STEP),),
    "give_up": (("step", STEP), ("error", ERROR)),
    "anomaly": (("anomaly", ANOMALY),),
}
"""Additional fields of `run` by hook. `success` also has `outputs`."""
LATE: Any = ("record", (("count", "int"), ("first", ("list", "string")), ("message", "string")))
RUN_IN_LATE_HOOK: Any = ("record", (("name", "string"), ("late", LATE)))
RUN_IN_FINALLY: Any = ("record", (*RUN[1], ("status", RUN_STATUS), ("error", ("optional", ERROR))))
TEXT_HEADS = frozenset({"string", "int", "float", "bool", "date", "datetime", "duration", "bytes", "enum", "any"})
_IN_HOOKS = (
    "hooks can read `params` and `run`, but not nodes; `success` has `run.outputs`, and `failure` and `give_up` have "
    "`run.error`"
)
_IN_LATE_HOOK = "a `late` hook reports on any number of runs, so it can read only `run.name`, `run.late` and `secrets`"
_FILES_HINT = "pass the files as the whole value of an `env` variable, which gets the paths of their copies as JSON"
_NAMED_NODE = re.compile(r"nodes\[\s*['\"]([^'\"]*)")


class VisibleNodes(msgspec.Struct):
    """A view of the node names visible from `block`, innermost first.

    `quiet` makes iteration empty, which disables suggestions when there are already many errors.
    """

    block: BlockDecl | None
    quiet: bool = False

    def __contains__(self, name: object) -> bool:
        block = self.block
        while block is not None and name not in block.nodes and name not in block.finals:
            block = block.parent
        return block is not None

    def __iter__(self) -> Iterator[str]:
        for block in () if self.quiet else self._blocks():
            yield from block.nodes
            yield from block.finals

    def __len__(self) -> int:
        return sum(len(block.nodes) + len(block.finals) for block in self._blocks())

    def _blocks(self) -> Iterator[BlockDecl]:
        block = self.block
        while block is not None:
            yield block
            block = block.parent


@define(eq=False)
class ExpressionTyper:
    """The expression type checker of a linked flow."""

    flow: FlowDecl
    only: dict[str, Any] | None = None  # replaces the flow's variables
    params: Any = None
    presence: PresenceAnalysis = field(factory=PresenceAnalysis)

    def __attrs_post_init__(self) -> None:
        self.params = ("record", tuple((param.name, param.type) for param in self.flow.params.values()))

    def expect_strings(
        self,
        block: BlockDecl | None,
        node: NodeDecl | None,
        exprs: Iterable[Expr],
        subject: str,
        *,
        or_file: bool = False,
        or_files: bool = False,
    ) -> None:
        """Require each expression to be convertible to a string.

        `or_file` also allows a file, and `or_files` a list or a table that contains files.
        """
        for expr in exprs:
            if expr.constant:
                continue
            actual = self.type_of(block, node, expr)
            if head(actual) in TEXT_HEADS or (or_file and actual == FILE):
                continue
            has_files = self.contains_files(block, node, expr)
            if not (or_files and has_files):
                self.flow.report.error(
                    "GR304",
                    f"{subject} must be a string, and {_noun(actual)} is not converted automatically",
                    expr.at,
                    expected="a string, a number or a boolean",
                    got=render_type(actual),
                    suggestion=_FILES_HINT if has_files else _string_conversion_hint(expr, actual),
                )

    def contains_files(self, block: BlockDecl | None, node: NodeDecl | None, expr: Expr) -> bool:
        """Return whether a checked expression is a list or a table with files in it."""
        if expr.type == FILE or head(expr.type) not in ("list", "table", "record"):
            return False
        types = {"": expr.type}
        if expr.type in (("list", "any"), ("table", "any")) and expr.parsed is not None:
            # Files that are mixed with other values lose their type, as in `['--in'] + build.out`.
            for ref in expr.parsed.refs:
                self.bind_variable(block, node, expr, ref, types, set())
        return any(as_received(type_) != type_ for type_ in types.values())

    def type_of(
        self, block: BlockDecl | None, node: NodeDecl | None, expr: Expr, expected: Any = None, subject: str = ""
    ) -> Any:
        """Return the type of `expr`, and report a mismatch with `expected`, naming `subject`."""
        if expr.type is None:
            if expr.parsed is not None:
                expr.type = self.leaf(block, node, expr, expected, subject)
            elif expr.items is None:
                expr.type = self.constant(expr, expected, subject)
            else:
                expr.type = self.container(block, node, expr, expected, subject)
        return expr.type

    def constant(self, expr: Expr, expected: Any, subject: str) -> Any:
        """Coerce a constant to the expected type, e.g. "90s" to 90.0 for a duration."""
        value = expr.tree[1]
        actual = infer(value)
        if expected is None:
            return actual
        try:
            expr.tree = _constant_tree(convert(expected, value))
        except ValueError as error:
            expected_text, _, got = str(error).removeprefix("expected ").partition(", got ")
            if got and assignable(actual, expected):
                self.report_mismatch(expr, expected_text, got, subject)
            elif head(required(expected)) == "enum":
                self.report_mismatch(expr, render_type(expected), describe_value(value), subject)
            else:
                self.report_mismatch(expr, render_type(expected), render_type(actual), subject)
            return expected
        return actual if assignable(actual, expected) else expected

    def container(self, block: BlockDecl | None, node: NodeDecl | None, expr: Expr, expected: Any, subject: str) -> Any:
        before = self.flow.report.errors
        plain = required(expected) if expected is not None else "any"
        if isinstance(expr.items, list):
            inner = plain[1] if head(plain) == "list" else None
            actual: Any = ("list", union([self.type_of(block, node, item, inner, subject) for item in expr.items]))
            expr.tree = ("list", *(item.tree for item in expr.items))
        else:
            assert expr.items is not None
            fields = []
            for name, item in expr.items.items():
                inner = field_type(plain, name) if plain not in ("any", "record") else None
                field_subject = f"the field {quoted(name)} of {subject}" if subject else ""
                fields.append((name, self.type_of(block, node, item, inner, field_subject)))
            actual = ("record", tuple(fields))
            expr.tree = ("dict", *((("const", name), item.tree) for name, item in expr.items.items()))
        if expected is not None and self.flow.report.errors == before and not assignable(actual, expected):
            notes = _differences(actual, expected)
            self.report_mismatch(expr, render_type(expected), render_type(actual), subject, notes)
        return actual

    def report_mismatch(self, expr: Expr, expected: str, got: str, subject: str, notes: Iterable[str] = ()) -> None:
        self.flow.report.error(
            "GR303",
            f"wrong type for {subject or quoted(expr.key)}",
            expr.at,
            expected=expected,
            got=got,
            notes=notes,
        )

    def leaf(self, block: BlockDecl | None, node: NodeDecl | None, expr: Expr, expected: Any, subject: str = "") -> Any:
        parsed = expr.parsed
        types: dict[str, Any] = {"params": self.params} if self.only is None else dict(self.only)
        absent: set[str] = set()
        for ref in parsed.refs if self.only is None else ():
            self.bind_variable(block, node, expr, ref, types, absent)
        if self.is_late_hook(node):
            types = {name: type_ for name, type_ in types.items() if name not in ("params", "state")}
        forbidden = {} if may_be_secret(expr.key, node) or is_passed_secret(node, expr) else NO_SECRETS
        nodes = VisibleNodes(block, quiet=self.flow.report.errors > MAX_SUGGESTIONS)
        self.check_file_interpolation(expr, types)
        scope = ExpressionScope(types, absent, nodes, forbidden, self.non_null_paths(block, node, expr.key))
        is_python_argument = node is not None and node.kind == "python" and expr.key.startswith("with")
        if is_python_argument and any(as_received(type_) != type_ for type_ in types.values()):
            plain = check(parsed, scope, None)
            if not plain.problems and (received := as_received(plain.type)) != plain.type:
                return self.check_file_argument(expr, received, expected, subject)
        checked = check(parsed, scope, expected)
        for problem in checked.problems:
            self.report_problem(block, node, expr, problem, subject)
        if checked.null_strings and not allows_null(block, node, expr.key):
            for value, problem in checked.null_strings:
                if not is_guarded(value, expr, block, node):
                    self.flow.null_strings.append((expr, problem))
        if block is not None and node is not None and not checked.problems:
            if "default" in parsed.text and not parsed.refs <= absent:
                self.warn_unused_defaults(block, node, expr, {name: types[name] for name in types.keys() - absent})
            self.warn_missing_result(node, expr, scope)
        return checked.type

    def non_null_paths(self, block: BlockDecl | None, node: NodeDecl | None, key: str) -> frozenset[Tree]:
        """Return the paths that the `when` of the node or an enclosing group proves non-null.

        Facts about `state`, which may have changed since, and about shadowed names are dropped.
        """
        proven: set[Tree] = set()
        step = None if node is None else node.step
        if step is not None and (key != "when" or node is not step) and (own_facts := _when_facts(step)):
            hidden = {"state", "index", step.keys.get("as", "item") if step.is_mapped else ""}
            proven |= {fact for fact in own_facts if hidden.isdisjoint(free_vars(fact))}
        outer = block
        while block is not None and outer is not None and node is not None and (owner := outer.owner) is not None:
            outer = outer.parent
            assert outer is not None, "a group has a parent block"
            proven |= {
                fact for fact in _when_facts(owner) if _resolves_identically(fact, (block, node), (outer, owner))
            }
        return frozenset(proven)

    def check_file_argument(self, expr: Expr, actual: Any, expected: Any, subject: str) -> Any:
        """Check an argument that contains files, which the function receives as paths."""
        if expected is not None and not assignable(actual, expected):
            self.flow.report.error(
                "GR303",
                f"wrong type for {subject or quoted(expr.key)}",
                expr.at,
                expected=render_type(expected),
                span=expr.parsed.span(expr.parsed.tree),
                got=render_type(actual),
                suggestion="files are passed as paths, so annotate the parameter as `Path`",
            )
        return actual

    def check_file_interpolation(self, expr: Expr, types: dict[str, Any]) -> None:
        """Report files interpolated into a string."""
        tree = expr.parsed.tree
        for part in tree[1:] if tree[0] == "format" else ():
            if part[0] == "var" and types.get(part[1]) == FILE:
                self.flow.report.error(
                    "GR304",
                    "a file cannot be interpolated into a string",
                    expr.at,
                    span=ref_span(expr, part[1]),
                    suggestion=f'use "${{ {part[1]} }}" as the whole value, or "${{ {part[1]}.path }}" for its '
                    "original path",
                )

    def warn_unused_defaults(self, block: BlockDecl, node: NodeDecl, expr: Expr, present: dict[str, Any]) -> None:
        """Warn about `default(x.out, …)` if the node is skipped whenever `x` is, and `x.out` is never null."""
        for tree in walk(expr.parsed.tree):
            if tree[:2] != ("call", "default") or tree[2][0][0] != "var":
                continue
            type_ = present.get(tree[2][0][1])
            if type_ is None or optional(type_) == type_:
                continue
            name, _, attribute = tree[2][0][1].partition(".")
            source, waiting = resolve_node(block, node, name)
            if attribute == "out" and source is not None and source not in (waiting, node.step) and source.partial:
                self.flow.report.warning(
                    "GR212",
                    f"this `default()` is never used: {quoted(waiting.name)} is skipped if {quoted(name)} has no "
                    "result",
                    expr.at,
                    span=expr.parsed.span(tree),
                    suggestion=f'set `join = "all_done"` on {quoted(waiting.name)} to run it regardless',
                )

    def warn_missing_result(self, node: NodeDecl, expr: Expr, scope: ExpressionScope) -> None:
        """Warn if an undo requires a result that a timeout would leave missing."""
        step = node.of
        if step is None or node.name != "undo" or not is_undone_after_timeout(step):
            return
        without = replace(scope, maybe_absent={*scope.maybe_absent, f"{step.name}.out"})
        for problem in check(expr.parsed, without, None).problems[:1]:
            self.flow.report.warning(
                "GR219",
                f"this undo cannot start if {quoted(step.name)} times out, because there is no result",
                expr.at,
                span=(problem.start, problem.end),
                suggestion="identify the effect by `$GRAFT_UNDOES_KEY` or `ctx.undoes_key`, and make the result "
                "optional with `default(…)` or a Python default value",
            )

    def report_problem(
        self, block: BlockDecl | None, node: NodeDecl | None, expr: Expr, problem: Problem, subject: str
    ) -> None:
        """Report an expression problem, adding notes from the surrounding flow."""
        code, message = problem.code, problem.message
        suggestion = problem.suggestion
        notes: list[NoteAt] = []
        is_hook = node is not None and self.flow.hooks.get(node.name) is node
        if code == "GR132" and subject:
            code, message = "GR303", f"wrong type for {subject}"
        if code == "GR124" and node is not None and node.kind == "flow" and expr.key == "with":
            suggestion = PASSING_HINT
        if code == "GR123" and block is not None:
            notes = self.explain_absence(block, node, expr.parsed.text[problem.start : problem.end])
        if code == "GR120" and self.only is not None:
            notes = [f"only {format_names(self.only, 'and')} can be used here"]
        elif is_hook and (code == "GR120" or message.startswith("`run` has no field")):
            notes = [_IN_LATE_HOOK if self.is_late_hook(node) else _IN_HOOKS]
        elif code == "GR120" and expr in self.flow.default_leaves:
            notes = ["defaults are shared, so they cannot reference nodes"]
        self.flow.report.error(
            code,
            message,
            expr.at,
            span=(problem.start, problem.end),
            expected=problem.expected,
            got=problem.got,
            suggestion=suggestion,
            notes=notes,
        )

    def explain_absence(self, block: BlockDecl, node: NodeDecl | None, ref: str) -> list[NoteAt]:
        """Return notes that explain why a node's `out` may be absent."""
        named = _NAMED_NODE.match(ref)
        name = named[1] if named else ref.partition(".")[0]
        source, waiting = (block.nodes.get(name), None) if node is None else resolve_node(block, node, name)
        if source is None:
            return []
        if node is not None and node.of is not None and node.step is source:
            return [f"the `{node.name}` runs when the outcome of {quoted(name)} is uncertain"]
        if source is waiting:
            return ["the first iteration has no previous result"]
        if waiting is not None and waiting.final and not source.final:
            return [f"`finally` also runs when {quoted(name)} has failed or was never started"]
        if waiting is not None and source in waiting.caught:
            return [f"{quoted(waiting.name)} runs after {quoted(name)} has failed: read `{node_text(name)}.error`"]
        cause = source.fate or source
        if "when" in cause.written:
            return [(f"{quoted(cause.name)} is skipped when this is false", (*cause.at, "when"), "value", None)]
        if cause.caught:
            return [f"{quoted(cause.name)} runs only after a failure of {quoted(cause.caught[0].name)}"]
        if "skip_on" in cause.written:
            skips = f"{quoted(cause.name)} is skipped when it exits with one of these"
            return [(skips, (*cause.at, "skip_on"), "value", None)]
        if "on_timeout" in cause.written and cause.skips_itself:
            return [(f"{quoted(cause.name)} is skipped on timeout", (*cause.at, "on_timeout"), "value", None)]
        if "skip_on" in cause.keys:
            return [f"{quoted(cause.name)} is skipped on the exit codes in the default `skip_on`"]
        for key in ("catch", "on_failure"):
            if key in cause.written:
                return [(f"the run continues when {quoted(cause.name)} fails", (*cause.at, key), "key", None)]
        return [f"{quoted(cause.name)} may be skipped if a dependency does not succeed"]

    def bind_variable(
        self,
        block: BlockDecl | None,
        node: NodeDecl | None,
        expr: Expr,
        ref: str,
        types: dict[str, Any],
        absent: set[str],
    ) -> None:
        """Add the variable's type to `types`, and its name to `absent` if it may have no value."""
        name, _, attribute = ref.partition(".")
        if name == "secrets":
            types |= {f"secrets.{secret}": "string" for secret in self.flow.secrets}
        elif attribute in FIELDS and block is not None:
            self.bind_node_variable(block, node, expr, ref, types, absent)
            if attribute == "out" and node is not None and (block.owner is not None or "repeat" in node.written):
                self.bind_previous_iteration(block, node, expr, name, types, absent)
        elif ref == "run":
            types[ref] = self.run_type(block, node)
        elif ref == "state" and self.flow.state and block is not None:
            types[ref] = ("record", tuple((item.name, item.type) for item in self.flow.state.values()))
        elif block is not None and node is not None:
            self.bind_item_variable(block, node, expr, ref, types)

    def is_late_hook(self, node: NodeDecl | None) -> bool:
        return node is not None and self.flow.hooks.get("late") is node

    def run_type(self, block: BlockDecl | None, node: NodeDecl | None) -> Any:
        """Return the type of `run`, which has more fields in hooks, undos and `finally` nodes."""
        if node is None:
            return RUN
        if self.is_late_hook(node):
            return RUN_IN_LATE_HOOK
        if self.flow.hooks.get(node.name) is node:
            outputs = (("outputs", self.flow.result),) if node.name == "success" else ()
            return ("record", (*RUN[1], ("status", RUN_STATUS), *RUN_IN_HOOK[node.name], *outputs))
        is_undo = node.of is not None and (node.name == "undo" or node.of is not node.step)
        return RUN_IN_FINALLY if is_undo or is_in_finally(block, node) else RUN

    def bind_previous_iteration(
        self, block: BlockDecl, node: NodeDecl, expr: Expr, name: str, types: dict[str, Any], absent: set[str]
    ) -> None:
        """Bind a loop's own `out`: the previous iteration's result, absent in the first."""
        source, waiting = resolve_node(block, node, name)
        if source is waiting and reads_previous_iteration(node, waiting, expr.key):
            types[f"{name}.out"] = waiting.out or "any"
            if expr.key != "repeat.until" or node is not waiting:
                absent.add(f"{name}.out")

    def bind_item_variable(self, block: BlockDecl, node: NodeDecl, expr: Expr, ref: str, types: dict[str, Any]) -> None:
        names = item_names(block, node, expr.key)
        if ref in names:
            items = names[ref].keys.get("for_each")
            types[ref] = "any" if items is None else element_type(items.type or "any") or "any"
        elif ref == "index" and (layer := index_source(block, node, expr.key)) is not None:
            over = layer[0].keys.get("for_each")
            kind = "list" if layer[1] == "loop" else head("any" if over is None else over.type or "any")
            types[ref] = {"list": "int", "any": "any"}.get(kind, "string")

    def bind_node_variable(
        self,
        block: BlockDecl,
        node: NodeDecl | None,
        expr: Expr,
        ref: str,
        types: dict[str, Any],
        absent: set[str],
    ) -> None:
        name, _, attribute = ref.partition(".")
        if node is None and name in block.finals:
            message = f"{quoted(name)} is a `finally` node, so `outputs` cannot read it"
            hint = "only another `finally` node can read it; to return its result, move it to `nodes`"
            self.flow.report.error("GR209", message, expr.at, span=ref_span(expr, ref), suggestion=hint)
            types[ref] = "any"
            return
        if node is None:  # the outputs of the flow
            source, waiting = block.nodes.get(name), None
        else:
            source, waiting = resolve_node(block, node, name)
        if attribute == "key" and source is not None:
            self.bind_idempotency_key(node, source, expr, ref, types)
            return
        if source is None or source is waiting:
            if source is not None:
                types[ref] = "any"  # already reported by the linker
            return
        if attribute == "errors" and not source.is_mapped:
            return  # reported by the expression checker
        own = node is not None and node.of is not None and node.step is source
        types[ref] = source.each if own and attribute == "out" else self.node_field(source, waiting, attribute)
        if attribute != "out":
            return
        if node is not None and node.of is source and node.name == "check":
            is_present = False
        elif waiting is None:
            is_present = not source.partial
        elif waiting.final and not source.final:
            is_present = False
        else:
            is_present = self.presence.is_guaranteed(waiting, source)
        if not is_present:
            absent.add(ref)

    def bind_idempotency_key(
        self, node: NodeDecl | None, source: NodeDecl, expr: Expr, ref: str, types: dict[str, Any]
    ) -> None:
        """Restrict a step's idempotency key to the step, its `undo` and its `check`."""
        types[ref] = "string"
        if node is None or source not in (node, node.step):
            self.flow.report.error(
                "GR215",
                f"only {quoted(source.name)} itself can read {quoted(ref)}",
                expr.at,
                span=ref_span(expr, ref),
                suggestion=f"return it from {quoted(source.name)}, and read `{source.name}.out`",
            )

    def node_field(self, source: NodeDecl, waiting: NodeDecl | None, attribute: str) -> Any:
        match attribute:
            case "out":
                return source.out or "any"
            case "status":
                return STATUS
            case "attempts":
                return "int"
            case "errors":
                # A map has an optional error per item.
                items = source.keys.get("for_each")
                over = "any" if items is None else head(items.type or "any")
                return {"list": ("list", ("optional", ERROR)), "any": "any"}.get(over, ("table", ("optional", ERROR)))
        caught = waiting is not None and waiting.caught == [source]
        failed = waiting is not None and waiting.keys.get("join") == "any_failed" and waiting.needs == [source.name]
        return ERROR if caught or failed else ("optional", ERROR)


def _when_facts(node: NodeDecl) -> frozenset[Tree]:
    """Return the paths that the node's `when` proves non-null."""
    when = node.keys.get("when")
    return frozenset() if when is None else facts(when.tree, True)


def _resolves_identically(fact: Tree, one: tuple[BlockDecl, NodeDecl], other: tuple[BlockDecl, NodeDecl]) -> bool:
    """Return whether every name in `fact` resolves identically from both nodes."""
    names = (variable.partition(".") for variable in free_vars(fact))
    return all(
        name == "params" or (attribute in FIELDS and resolve_node(*one, name)[0] is resolve_node(*other, name)[0])
        for name, _, attribute in names
    )


def _differences(source: Any, target: Any) -> list[str]:
    """Describe the fields that make two record types incompatible."""
    if head(source) != "record" or head(target) != "record" or "record" in (source, target):
        return []
    fields = dict(source[1])
    notes = []
    for name, type_ in target[1]:
        if name not in fields and type_ != "any" and head(type_) != "optional":
            notes.append(f"{quoted(name)} is missing")
        elif name in fields and not assignable(fields[name], type_):
            notes.append(f"{quoted(name)} is {render_type(fields[name])}, not {render_type(type_)}")
    return notes[:8]


def _constant_tree(value: Any) -> tuple[Any, ...]:
    if isinstance(value, list):
        return ("list", *map(_constant_tree, value))
    if isinstance(value, dict):
        return ("dict", *((("const", key), _constant_tree(item)) for key, item in value.items()))
    return ("const", value)


def _noun(actual: Any) -> str:
    if actual == FILE:
        return "a file"
    return "a value that may be null" if head(actual) == "optional" else with_article(head(actual))


def _string_conversion_hint(expr: Expr, actual: Any) -> str:
    if actual == "none":
        return 'use "" for an empty string'
    if actual == FILE:
        return "pass a file as a whole argument, or as the whole value of an `env` variable"
    source = expr.parsed.text.strip() if expr.parsed is not None else ""
    source = source[2:-1].strip() if source.startswith("${") and source.endswith("}") else "…"
    if head(actual) == "optional" and actual[1] == ERROR:
        return f"\"${{ default({source}.title, '') }}\" gives an empty string if there is no error"
    if head(actual) == "optional":
        return f"\"${{ {source} or '' }}\" replaces null with an empty string"
    text = f'"${{ json({source}) }}" for JSON'
    if head(actual) == "record" and field_type(actual, "path") == "string":
        return f'"${{ {source}.path }}" for the path, {text}'
    if actual == ERROR:
        return f'"${{ {source}.title }}" for the message, {text}'
    return f"{text}, \"${{ join({source}, ' ') }}\" to join with spaces" if actual == ("list", "string") else text
