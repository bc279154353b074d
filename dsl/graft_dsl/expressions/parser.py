"""Entry points of the expression parser, which is built on Python's `ast`.

Invalid input is reported in `Parsed.problems` and never raises. Limits on length and depth, and the `scanner`, protect
`ast` from hostile input.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from msgspec.structs import replace

from graft.plan.sim_settings import MEASURES
from graft_dsl.expressions.parsed import Parsed, Problem, Span
from graft_dsl.expressions.scanner import Field, ScanError, find_simple_end, split_template
from graft_dsl.expressions.tree_builder import SURROGATE, TooDeep, TreeBuilder

MAX_EXPRESSION = 10_000
MAX_TEMPLATE = 1_000_000
MAX_TEMPLATE_EXPRESSIONS = 1000

_WRAPPED = re.compile(r"\s*\$\{")


def parse_expression(text: str, names: Iterable[str] = ()) -> Parsed:
    """Parse an expression such as `fetch.out.risk > 0.8`.

    `names` are the item variables in scope. Unless `x` is one of these, a root or a comprehension variable, `x.out`
    refers to the node `x`, as do `.error`, `.status` and `.attempts`.
    """
    return _parse_all(TreeBuilder(text, frozenset(names)))


def _parse_all(lowering: TreeBuilder) -> Parsed:
    try:
        tree = lowering.expression(0, len(lowering.text), MAX_EXPRESSION)
    except (ScanError, TooDeep) as error:
        tree = lowering.report_error(error)
    return lowering.parsed(tree)


def parse_template(text: str, names: Iterable[str] = ()) -> Parsed:
    """Parse a string with `${…}` fields. A lone `${…}` keeps its type, and `$${` escapes `${`."""
    lowering = TreeBuilder(text, frozenset(names))
    if not text.isascii() and (match := SURROGATE.search(text)):
        return lowering.parsed(lowering.problem("GR108", "a string cannot contain surrogates", *match.span()))
    if "${" not in text:
        return lowering.parsed(lowering.constant(text, 0, len(text)))
    try:
        if text.startswith("${") and find_simple_end(text, 2) == len(text) - 1:  # the common case
            return lowering.parsed(lowering.expression(2, len(text) - 1, MAX_EXPRESSION))
        if len(text) > MAX_TEMPLATE:
            raise ScanError("GR102", f"the template has more than {MAX_TEMPLATE:,} characters", 0, len(text))
        segments = list(split_template(text))
    except (ScanError, TooDeep) as error:
        return lowering.parsed(lowering.report_error(error))
    return lowering.parsed(_template(lowering, segments))


def _template(lowering: TreeBuilder, segments: list[str | Field]) -> tuple[object, ...]:
    if sum(isinstance(segment, Field) for segment in segments) > MAX_TEMPLATE_EXPRESSIONS:
        problem = f"the template has more than {MAX_TEMPLATE_EXPRESSIONS:,} expressions"
        return lowering.report_error(ScanError("GR102", problem, 0, len(lowering.text)))
    parts = []
    lowering.depth = int(len(segments) > 1)  # the template counts as a level, like the f-string it renders as
    for segment in segments:
        if isinstance(segment, str):
            parts.append(lowering.constant(segment, 0, len(lowering.text)))
            continue
        try:
            parts.append(lowering.expression(segment.start, segment.end, MAX_EXPRESSION))
        except (ScanError, TooDeep) as error:
            parts.append(lowering.report_error(error))
    if len(parts) == 1 and isinstance(segments[0], Field):
        return parts[0]
    return lowering.format(parts, 0, len(lowering.text))


def parse_bare(text: str, names: Iterable[str] = ()) -> Parsed:
    """Parse an expression that is optionally wrapped in `${…}`, as in `when` and `for_each`."""
    if not _WRAPPED.match(text):
        return parse_expression(text, names)
    stripped = text.strip()
    parsed = parse_template(stripped, names)
    if parsed.tree[0] == "format" and not parsed.problems:
        message = "expected a single expression, got a string template"
        problem = Problem("GR110", message, 0, len(text), suggestion="remove each `${` and its `}`")
        return Parsed(text, parsed.tree, parsed.refs, (problem,))
    return _shift_spans(parsed, text, text.index("$"))


def parse_key(text: str, span: Span, key: str) -> Parsed:
    """Parse an expression quoted within `span` of `text`, as in `overlap('deploy', 'params.env')`."""
    return _shift_spans(parse_expression(key), text, max(span[0], text.rfind(key, *span)))


def parse_claim(text: str) -> Parsed:
    """Parse a simulation invariant, which may call step functions: `count('charge') <= 1`."""
    return _parse_all(TreeBuilder(text, frozenset({"outputs", "world"}), measures=MEASURES))


def _shift_spans(parsed: Parsed, text: str, shift: int) -> Parsed:
    """Rebase the spans of `parsed` onto the enclosing `text`."""
    problems = tuple(
        replace(problem, start=problem.start + shift, end=problem.end + shift) for problem in parsed.problems
    )
    return replace(parsed, text=text, problems=problems, offsets=[offset + shift for offset in parsed.offsets])
