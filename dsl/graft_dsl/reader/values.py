"""Validation and conversion of individual TOML values against their shapes.

An invalid value is reported and becomes `INVALID`. The caller drops the key and continues, so that one pass finds every
error.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Container
from datetime import date, datetime, time
from typing import Any

from attrs import define, field

from graft.plan.actions import ACTIONS
from graft.plan.error_types import FAMILIES, PLAIN, InvalidErrorType, canonical_pattern
from graft.plan.pools import parse_rate
from graft.plan.quantities import CPU, MEMORY, parse_amount
from graft.plan.records import DEFAULT_PARTS, FILES, part_problem
from graft.plan.types import parse_timestamp, parse_type
from graft_dsl.declarations import Expr
from graft_dsl.diagnostics import At, DiagnosticReport
from graft_dsl.expressions import parse_bare, parse_claim, parse_template
from graft_dsl.grammar.executors import ADDRESS_HINT
from graft_dsl.grammar.foreign_syntax import RESOURCE_SYNONYMS, normalize_key
from graft_dsl.grammar.interpreters import lacks_script_option, program_name, with_script_option
from graft_dsl.grammar.shapes import (
    UNLIMITED,
    Anything,
    Argv,
    Bool,
    Bound,
    Condition,
    DatetimeTemplate,
    Duration,
    DurationTemplate,
    ErrorType,
    Fields,
    FilePath,
    Integer,
    IntegerTemplate,
    InvariantExpression,
    Items,
    KeyPart,
    ListOf,
    MachineResources,
    Name,
    Number,
    OneOf,
    PoolUnits,
    Rate,
    RateTemplate,
    Shape,
    TableOf,
    TemplateText,
    Text,
    Tolerance,
    TypeText,
    describe_shape,
)
from graft_dsl.grammar.translations import STATUS_FUNCTIONS
from graft_dsl.grammar.units import parse_duration_ms, parse_percent, suggest_duration, suggest_rate
from graft_dsl.suggest import format_names, quoted

INVALID: Any = type("Bad", (), {"__repr__": lambda self: "BAD"})()
"""The sentinel for a value whose error has been reported."""

MAX_NESTING = 32  # tables and lists within one value

_KIND_NAMES: dict[type, str] = {
    bool: "a boolean",
    int: "an integer",
    float: "a number",
    str: "a string",
    list: "a list",
    dict: "a table",
    datetime: "a datetime",
    date: "a date",
    time: "a time",
}


_WRITABLE = "a string, a number, a boolean, None, a list or a dict"
_NUMBERED = re.compile(r"(?:exit\.)?([0-9]{1,9})")
_ANY_PERCENT = re.compile(r"\s*[0-9]{1,9}(\.[0-9]{1,9})?\s*%\s*")


def _has_expression(value: Any) -> bool:
    """Return whether a value is a string with a `${` that is not escaped."""
    return isinstance(value, str) and "${" in value.replace("$${", "")


def describe_value(value: Any) -> str:
    """Describe a value for the "got" line, e.g. `a string, "5"`."""
    kind = _KIND_NAMES.get(type(value), "a value")
    if isinstance(value, (list, dict)):
        return f"{kind} of {len(value)}" if value else f"an empty {kind[2:]}"
    text = str(value).lower() if isinstance(value, bool) else str(value)
    if isinstance(value, str):
        text = quoted(text, 40)[1:-1]
        return f'{kind}, "{text}"'
    return f"{kind}, {text[:40]}"


@define
class ValueReader:
    """The value reader for one file.

    Templates are collected in `leaves`. `key`, `kind` and `names` are the current key, node kind and item variables.
    """

    report: DiagnosticReport
    leaves: list[Expr] = field(factory=list)
    key: str = ""
    kind: str | None = None
    names: tuple[str, ...] = ()
    node_keys: Container[str] = ()  # The key tables import this module, so the caller passes them in.
    braced_texts: list[tuple[str, At]] = field(factory=list)

    def read(self, shape: Shape, value: Any, at: At) -> Any:
        """Convert `value`, or report an error and return INVALID."""
        return _READERS[type(shape)](self, shape, value, at)

    def report_wrong_type(self, shape: Shape, value: Any, at: At, suggestion: str | None = None) -> Any:
        """Report a value of the wrong TOML type."""
        self.report.error(
            "GR012",
            f"{quoted(self.format_key(at))} cannot be {_KIND_NAMES.get(type(value), 'a value')}",
            at,
            expected=describe_shape(shape),
            got=describe_value(value),
            suggestion=suggestion,
        )
        return INVALID

    def format_key(self, at: At) -> str:
        """Format a key path relative to its node, e.g. `env.PATH` or `needs[1]`."""
        parts = list(at)
        while len(parts) > 2 and parts[0] in ("nodes", "finally"):
            parts = parts[2:]
        text = "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in parts)
        return text[1:] or "the file"

    def reject_template(self, value: Any, at: At) -> bool:
        """Report an error and return True if `value` contains a template."""
        if not isinstance(value, str) or "${" not in value:
            return False
        start = value.index("${")
        end = value.find("}", start) + 1 or len(value)
        hint = "use a literal value"
        if at == ("timeout",):
            hint += ", or put the nodes in a group, whose `timeout` can be a template"
        self.report.error(
            "GR026",
            f"{quoted(self.format_key(at))} must be a compile-time constant",
            at,
            span=(start, end),
            suggestion=hint,
        )
        return True

    # Scalars

    def text(self, shape: Text, value: Any, at: At) -> Any:
        if not isinstance(value, str):
            is_number = type(value) in (int, float)
            program = "`exec` takes a program and its arguments" if type(value) is list and at[-1] == "run" else None
            return self.report_wrong_type(
                shape, value, at, f'"{value}"' if is_number and at[0] != "include" else program
            )
        if shape.plain and self.reject_template(value, at):
            return INVALID
        if not value.strip() and not shape.empty:
            self.report.error("GR012", f"{quoted(self.format_key(at))} is empty", at, expected=shape.expected)
            return INVALID
        if shape.pattern and not re.fullmatch(shape.pattern, value):
            self.report.error("GR012", f"{quoted(self.format_key(at))} is invalid", at, expected=shape.expected)
            return INVALID
        return value

    def name(self, shape: Name, value: Any, at: At) -> Any:
        return value if isinstance(value, str) else self.report_wrong_type(shape, value, at)

    def boolean(self, shape: Bool, value: Any, at: At) -> Any:
        if isinstance(value, bool):
            return value
        word = str(value).lower()
        return self.report_wrong_type(
            shape,
            value,
            at,
            {"yes": "true", "on": "true", "true": "true"}.get(word, "false") if isinstance(value, str) else None,
        )

    def integer(self, shape: Integer, value: Any, at: At) -> Any:
        if shape.unlimited is not None and value == UNLIMITED:
            return shape.unlimited
        if shape.or_template and _has_expression(value):
            return self.templated(value, at)
        if self.reject_template(value, at):
            return INVALID
        if isinstance(value, bool) or not isinstance(value, int):
            return self.report_wrong_type(
                shape, value, at, value.strip() if isinstance(value, str) and value.strip().isdigit() else None
            )
        if not shape.minimum <= value <= shape.maximum:
            return self.out_of_range(shape, value, at, shape.minimum, shape.maximum)
        return value

    def number(self, shape: Number, value: Any, at: At) -> Any:
        if self.reject_template(value, at):
            return INVALID
        if isinstance(value, bool) or not isinstance(value, (int, float)):
            return self.report_wrong_type(shape, value, at)
        if not shape.minimum <= value <= shape.maximum:
            return self.out_of_range(shape, value, at, shape.minimum, shape.maximum)
        return float(value)

    def out_of_range(self, shape: Shape, value: Any, at: At, minimum: float, maximum: float) -> Any:
        limit = f"at least {minimum:,g}" if value < minimum else f"at most {int(maximum):,}"
        self.report.error(
            "GR014",
            f"{quoted(self.format_key(at))} must be {limit}",
            at,
            expected=describe_shape(shape),
            got=str(value)[:40],
        )
        return INVALID

    def bound(self, shape: Bound, value: Any, at: At) -> Any:
        if isinstance(value, bool) or not isinstance(value, (int, float, str, date, datetime)):
            return self.report_wrong_type(shape, value, at)
        return value

    def duration(self, shape: Duration | DurationTemplate, value: Any, at: At) -> Any:
        if isinstance(shape, Duration) and shape.or_template and _has_expression(value):
            return self.templated(value, at)
        if self.reject_template(value, at):
            return INVALID
        number = not isinstance(value, bool) and isinstance(value, (int, float))
        if not isinstance(value, str) and not number:
            return self.report_wrong_type(shape, value, at)
        try:
            millis = parse_duration_ms(value if isinstance(value, str) else f"{value}s" if value == 0 else str(value))
            if not millis and isinstance(shape, Duration) and shape.positive:
                return self.report_zero_duration(value, at)
            return millis
        except ValueError as error:
            guess = suggest_duration(str(value), "d" if at[:1] == ("retention",) else "s")
            self.report.error(
                "GR015",
                f"{quoted(self.format_key(at))} has no unit" if number else f"{quoted(self.format_key(at))} is {error}",
                at,
                expected=describe_shape(shape),
                got=describe_value(value),
                suggestion=guess and f'did you mean "{guess}"?',
            )
            return INVALID

    def report_zero_duration(self, value: Any, at: At) -> Any:
        self.report.error(
            "GR014",
            f"{quoted(self.format_key(at))} must be greater than zero, got {quoted(str(value))}",
            at,
            expected="1ms or more",
            suggestion=None if "." in self.key else "omit the key for no limit",
        )
        return INVALID

    def duration_template(self, shape: DurationTemplate, value: Any, at: At) -> Any:
        if isinstance(value, str) and "${" in value:
            return self.template(TemplateText(), value, at)
        millis = self.duration(shape, value, at)
        return millis if millis is INVALID else self.constant(millis, at)

    def datetime_template(self, shape: DatetimeTemplate, value: Any, at: At) -> Any:
        if isinstance(value, str) and "${" in value:
            return self.template(TemplateText(), value, at)
        timestamp = parse_timestamp("datetime", value) if isinstance(value, str) else value
        if timestamp is None and isinstance(value, str):
            text = f"{quoted(self.format_key(at))} is not a valid datetime"
            self.report.error("GR012", text, at, expected=describe_shape(shape), got=describe_value(value))
            return INVALID
        if not isinstance(timestamp, datetime):
            return self.report_wrong_type(shape, value, at)
        if timestamp.tzinfo is None:
            self.report.error(
                "GR012",
                f"{quoted(self.format_key(at))} has no time zone",
                at,
                expected=describe_shape(shape),
                suggestion=f"{timestamp.isoformat()}Z for UTC",
            )
            return INVALID
        return self.constant(timestamp.isoformat(), at)

    def rate(self, shape: Rate | RateTemplate, value: Any, at: At) -> Any:
        if isinstance(shape, RateTemplate) and isinstance(value, str) and "${" in value:
            return self.template(TemplateText(), value, at)
        if self.reject_template(value, at):
            return INVALID
        text = f"{value}/s" if type(value) is int else value
        if not isinstance(value, str) and text != "0/s":
            return self.report_wrong_type(shape, value, at, f'"{text}"' if isinstance(text, str) else None)
        try:
            return parse_rate(text)
        except ValueError as error:
            self.report.error(
                "GR506",
                f"{quoted(self.format_key(at))} is {error}",
                at,
                expected=describe_shape(shape),
                got=describe_value(value),
                suggestion=suggest_rate(text),
            )
            return INVALID

    def integer_template(self, shape: IntegerTemplate, value: Any, at: At) -> Any:
        if isinstance(value, str) and "${" in value:
            return self.templated(value, at)
        if isinstance(value, bool) or not isinstance(value, int):
            return self.report_wrong_type(shape, value, at)
        if not shape.minimum <= value <= shape.maximum:
            return self.out_of_range(shape, value, at, shape.minimum, shape.maximum)
        return self.constant(value, at)

    def pool_units(self, shape: PoolUnits, value: Any, at: At) -> Any:
        """Read `uses`, flattening dotted keys such as `cluster.gpu = 1`."""
        if not isinstance(value, dict):
            name = value[0] if isinstance(value, list) and value else value
            return self.report_wrong_type(shape, value, at, f"{{ {name} = 1 }}" if isinstance(name, str) else None)
        entries: dict[str, Any] = {}
        for name, item in value.items():
            if name == "cluster" and isinstance(item, dict):
                entries |= {
                    f"cluster.{inner}": self.integer(Integer(1), n, (*at, name, inner)) for inner, n in item.items()
                }
            else:
                entries[name] = self.integer(Integer(1), item, (*at, name))
        return {name: count for name, count in entries.items() if count is not INVALID}

    def machine_resources(self, shape: MachineResources, value: Any, at: At) -> Any:
        if not isinstance(value, dict):
            return self.report_wrong_type(shape, value, at)
        entries: dict[str, int] = {}
        for name, item in value.items():
            here = (*at, name)
            if (suggestion := RESOURCE_SYNONYMS.get(normalize_key(name))) is not None:
                self.report_unknown_key(name, (CPU, MEMORY), here, "in `resources`", suggestion)
            elif isinstance(item, dict):
                text = f"{quoted(self.format_key(here))} cannot be a table"
                self.report.error("GR012", text, here, suggestion="for a pool, write `uses` instead of `resources`")
            elif not self.reject_template(item, here):
                try:
                    entries[name] = parse_amount(name, item)
                except ValueError as error:
                    guess = f'"{item}GiB"' if name == MEMORY and type(item) is int else None
                    message = f"{quoted(self.format_key(here))} cannot be {describe_value(item)}"
                    self.report.error("GR012", message, here, expected=str(error), suggestion=guess)
        return entries

    def tolerance(self, shape: Tolerance, value: Any, at: At) -> Any:
        if self.reject_template(value, at):
            return INVALID
        if isinstance(value, str):
            percent = parse_percent(value)
            if percent is not None:
                return percent, True
            if _ANY_PERCENT.fullmatch(value):
                whole = min(100, int(float(value.strip().rstrip("% "))))
                self.report.error(
                    "GR014",
                    f"{quoted(self.format_key(at))} must be a whole percentage from 0% to 100%",
                    at,
                    got=describe_value(value),
                    suggestion=f'"{whole}%"',
                )
                return INVALID
            guess = value.strip() if value.strip().isdigit() else None
            return self.report_wrong_type(shape, value, at, guess)
        count = self.integer(Integer(0), value, at)
        return count if count is INVALID else (count, False)

    def choice(self, shape: OneOf, value: Any, at: At) -> Any:
        if self.reject_template(value, at):
            return INVALID
        if isinstance(value, str) and shape.accepts(value):
            return value
        if not isinstance(value, str):
            return self.report_wrong_type(shape, value, at)
        guess, hint = self.report.closest(value, shape.values), ADDRESS_HINT if shape.or_executor else None
        if (self.key, value) == ("join", "always"):
            hint = STATUS_FUNCTIONS["always"]
        self.report.error(
            "GR013",
            f"{quoted(self.format_key(at))} cannot be {quoted(value)}",
            at,
            expected=describe_shape(shape),
            suggestion=f'did you mean "{guess}"?' if guess else hint,
        )
        return INVALID

    def type_text(self, shape: TypeText, value: Any, at: At) -> Any:
        if not isinstance(value, (str, dict, list)):
            return self.report_wrong_type(shape, value, at)
        try:
            return parse_type(value)
        except ValueError as error:
            self.report.error("GR028", str(error), at, expected=describe_shape(shape))
            return INVALID

    def error_type(self, shape: ErrorType, value: Any, at: At) -> Any:
        if not isinstance(value, str):
            suggestion = self.guess_error_type(value) if type(value) is int else None
            return self.report_wrong_type(shape, value, at, suggestion and f'"{suggestion}"')
        if self.reject_template(value, at):
            return INVALID
        try:
            return canonical_pattern(value)
        except InvalidErrorType as error:
            return self.report_invalid_error_type(shape, value, at, error)

    def guess_error_type(self, number: int) -> str | None:
        """Interpret a bare number as an exit code or HTTP status, depending on the node kind."""
        action = ACTIONS.get(self.kind or "")
        families = ("exit", "http") if action is None else action.errors
        if "http" in families and 400 <= number <= 599:
            return f"http.{number}"
        return f"exit.{number}" if "exit" in families and 1 <= number <= 255 else None

    def report_invalid_error_type(self, shape: ErrorType, value: str, at: At, error: InvalidErrorType) -> Any:
        number = _NUMBERED.fullmatch(value)
        guess = self.guess_error_type(int(number[1])) if number else error.suggestion
        guess = (
            guess or None
            if number
            else guess or self.report.closest(value, (*PLAIN, *(item.example for item in FAMILIES.values())))
        )
        self.report.error(
            "GR027",
            f"invalid error type {quoted(value)}: {error}",
            at,
            expected=describe_shape(shape),
            suggestion=guess and f'did you mean "{guess}"?',
        )
        return INVALID

    def key_part(self, shape: KeyPart, value: Any, at: At) -> Any:
        """Return an Expr for a template, and a string otherwise."""
        if not isinstance(value, str):
            return self.report_wrong_type(shape, value, at)
        if "${" in value and not value.startswith(FILES):
            return self.templated(value, at)
        if self.reject_template(value, at):
            return INVALID
        problem = part_problem(value)
        if problem is None:
            return value
        guess = None if value.startswith(FILES) else self.report.closest(value, DEFAULT_PARTS)
        suggestion = f'did you mean "{guess}"?' if guess is not None else None
        if suggestion is None and not value.startswith(FILES):
            suggestion = (
                f'"{FILES}{value}" for the content of files' if set("./*") & set(value) else f"\"${{ '{value}' }}\""
            )
        self.report.error(
            "GR033", f"{quoted(value)} {problem}", at, expected=describe_shape(shape), suggestion=suggestion
        )
        return INVALID

    # Expressions

    def template(self, shape: TemplateText, value: Any, at: At) -> Any:
        if isinstance(value, str):
            return self.text_or_template(value, at)
        if isinstance(value, (list, dict)):
            return self.report_wrong_type(shape, value, at)
        return self.scalar(value, at)

    def text_or_template(self, value: str, at: At) -> Expr:
        self.note_braces(value, at)
        return self.templated(value, at) if "${" in value else self.constant(value, at)

    def note_braces(self, text: str, at: At) -> None:
        """Keep a text for `graft_dsl.checks.foreign_templates`, which needs the names of the whole flow."""
        if "{{" in text:
            self.braced_texts.append((text, at))

    def file_path(self, shape: FilePath, value: Any, at: At) -> Any:
        """Return an Expr for a template, and a string otherwise."""
        if isinstance(value, str):
            self.note_braces(value, at)
            if "${" in value:
                return self.templated(value, at)
        return self.text(Text(shape.expected), value, at)

    def templated(self, text: str, at: At) -> Expr:
        return self.leaf(parse_template(text, self.names), at)

    def leaf(self, parsed: Any, at: At) -> Expr:
        expr = Expr(parsed.tree, at, self.key, parsed)
        self.leaves.append(expr)
        for problem in parsed.problems:
            self.report.error(
                problem.code,
                problem.message,
                at,
                span=(problem.start, problem.end),
                expected=problem.expected,
                got=problem.got,
                suggestion=problem.suggestion,
            )
        return expr

    def constant(self, value: Any, at: At) -> Expr:
        return Expr(("const", value), at, self.key, constant=True)

    def scalar(self, value: Any, at: At) -> Any:
        kind = type(value)
        if kind is bool or value is None:
            return self.constant(value, at)
        if kind is int or kind is float:
            if kind is float and not math.isfinite(value):
                self.report.error("GR030", f"{value} is not JSON serializable", at, expected="a finite number")
                return INVALID
            return self.constant(value, at)
        if not isinstance(value, (date, time)):  # only reachable with values from Python tests
            self.report.error("GR030", f"a {kind.__name__} is not JSON serializable", at, expected=_WRITABLE)
            return INVALID
        return self.constant(value.isoformat(), at)

    def condition(self, shape: Condition, value: Any, at: At) -> Any:
        if isinstance(value, bool):
            return self.constant(value, at)
        return self.expression(value, at) if isinstance(value, str) else self.report_wrong_type(shape, value, at)

    def expression(self, text: str, at: At) -> Any:
        return self.leaf(parse_bare(text, self.names), at)

    def invariant(self, shape: InvariantExpression, value: Any, at: At) -> Any:
        return self.leaf(parse_claim(value), at) if isinstance(value, str) else self.report_wrong_type(shape, value, at)

    def items(self, shape: Items, value: Any, at: At) -> Any:
        if isinstance(value, str):
            return self.expression(value, at)
        return (
            self.anything(shape, value, at)
            if isinstance(value, (list, dict))
            else self.report_wrong_type(shape, value, at)
        )

    def argv(self, shape: Argv, value: Any, at: At) -> Any:
        if isinstance(value, str) and value.lstrip().startswith("${"):
            return self.expression(value, at)
        if not isinstance(value, list):
            guess = value.split() if isinstance(value, str) else None
            words = (
                "[" + ", ".join(f'"{word}"' for word in guess[:8]) + "]" if guess and "${" not in str(value) else None
            )
            return self.report_wrong_type(shape, value, at, words and f"{words}, or `run` for a shell command")
        if not value:
            self.report.error("GR012", "`exec` is an empty list", at, expected=describe_shape(shape))
            return INVALID
        return self.gather([self.template(TemplateText(), item, (*at, i)) for i, item in enumerate(value)], at)

    def anything(self, shape: Shape, value: Any, at: At, depth: int = 0) -> Any:
        if isinstance(value, str):
            return self.text_or_template(value, at)
        if depth > MAX_NESTING and isinstance(value, (list, dict)):
            self.report.error(
                "GR007",
                f"{quoted(self.format_key(at))} is nested too deeply",
                at,
                expected=f"at most {MAX_NESTING} levels",
            )
            return INVALID
        if isinstance(value, list):
            return self.gather([self.anything(shape, item, (*at, i), depth + 1) for i, item in enumerate(value)], at)
        if isinstance(value, dict):
            return self.gather({k: self.anything(shape, item, (*at, k), depth + 1) for k, item in value.items()}, at)
        return self.scalar(value, at)

    def gather(self, items: dict[str, Any] | list[Any], at: At) -> Any:
        """Combine items into a container Expr, or return INVALID if any item is invalid."""
        if isinstance(items, list):
            if any(item is INVALID for item in items):
                return INVALID
            return Expr(("list", *(item.tree for item in items)), at, self.key, items=items)
        if any(item is INVALID for item in items.values()):
            return INVALID
        return Expr(("dict", *((("const", k), item.tree) for k, item in items.items())), at, self.key, items=items)

    # Containers

    def list_of(self, shape: ListOf, value: Any, at: At) -> Any:
        """Read a list. For any other value, report an error that shows the list that was probably meant."""
        if shape.or_single and isinstance(value, str):
            return self.read(shape.element, value, at)
        if not isinstance(value, list):
            single = isinstance(value, str) and "${" not in value
            example = f"[{shape.element.example}]" if isinstance(shape.element, Fields) else None
            if type(value) is int and isinstance(shape.element, Integer):
                example = f"[{value}]"
            if type(value) is int and isinstance(shape.element, ErrorType):
                suggestion = self.guess_error_type(value)
                example = suggestion and f'["{suggestion}"]'
            if isinstance(value, dict) and isinstance(shape.element, Fields):
                example = "wrap it in a list: `[{ … }]`"
            if single and shape.is_command:
                example = json.dumps(with_script_option(value.split()))
            return self.report_wrong_type(shape, value, at, f'["{value}"]' if single and not example else example)
        if len(value) < shape.min_length:
            self.report.error(
                "GR012", f"{quoted(self.format_key(at))} is an empty list", at, expected=describe_shape(shape)
            )
            return INVALID
        converted = [self.read(shape.element, item, (*at, i)) for i, item in enumerate(value)]
        if isinstance(shape.element, Anything):
            return self.gather(converted, at)
        # A command with an invalid word is not judged, because that word may be the missing option.
        if shape.is_command and INVALID not in converted and lacks_script_option(converted):
            self.report.error(
                "GR031",
                f"{quoted(program_name(converted))} would treat the `run` script as a file name",
                at,
                suggestion=json.dumps(with_script_option(converted)),
            )
            return INVALID
        return [item for item in converted if item is not INVALID]

    def table_of(self, shape: TableOf, value: Any, at: At) -> Any:
        if not isinstance(value, dict):
            has_texts = isinstance(shape.element, (Text, TemplateText))
            return self.report_wrong_type(
                shape, value, at, 'use a table such as { name = "value" }' if has_texts else None
            )
        converted = {key: self.read(shape.element, item, (*at, key)) for key, item in value.items()}
        if isinstance(shape.element, (TemplateText, Anything)):
            return self.gather(converted, at)
        return {key: item for key, item in converted.items() if item is not INVALID}

    def fields(self, shape: Fields, value: Any, at: At) -> Any:
        if shape.shorthand is not None and not isinstance(value, dict):
            converted = self.read(shape.keys[shape.shorthand].shape, value, at)
            return INVALID if converted is INVALID else {shape.shorthand: converted}
        if not isinstance(value, dict):
            return self.report_wrong_type(shape, value, at, shape.example)
        entries: dict[str, Any] = {}
        outer = self.key
        for key, item in value.items():
            known = shape.keys.get(key)
            if known is None:
                self.report_unknown_key(
                    key, shape.keys, (*at, key), f"in {quoted(self.format_key(at))}", help=shape.elsewhere.get(key)
                )
                continue
            self.key = f"{outer}.{key}"
            read = self.read(known.shape, item, (*at, key))
            if read is not INVALID:
                entries[key] = read
        self.key = outer
        self.report_missing_keys(shape, value, at)
        return entries

    def report_unknown_key(
        self, key: str, known: Any, at: At, where: str, guess: str | None = None, help: str | None = None
    ) -> None:
        """Report an unknown key, with `help` or a spelling suggestion."""
        known = () if self.report.full else known
        guess = guess or self.report.closest(key, known)
        self.report.error(
            "GR010",
            f"unknown key {quoted(key)} {where}",
            at,
            part="key",
            expected=None if guess or help else format_names(known, limit=20),
            suggestion=help or (f"did you mean `{guess}`?" if guess else self.stray_key_hint(key, at)),
        )

    def stray_key_hint(self, key: str, at: At) -> str | None:
        """Return a hint for a node key in a table without nodes, where it ends up if it is appended to the file."""
        if key in self.node_keys and at[0] in ("sim", "params", "secrets", "schedules", "triggers"):
            return "this is a node key; to set it on a node, move it under that node's `[nodes.NAME]` header"
        return None

    def report_missing_keys(self, shape: Fields, value: dict[str, Any], at: At) -> None:
        missing = [key for key, known in shape.keys.items() if known.required and key not in value]
        if missing:
            self.report.error(
                "GR019",
                f"{quoted(self.format_key(at))} is missing {format_names(missing, 'and')}",
                at,
                expected=describe_shape(shape),
            )


_READERS: dict[type, Callable[[ValueReader, Any, Any, At], Any]] = {
    Text: ValueReader.text,
    Name: ValueReader.name,
    Bool: ValueReader.boolean,
    Integer: ValueReader.integer,
    Number: ValueReader.number,
    Bound: ValueReader.bound,
    Duration: ValueReader.duration,
    DurationTemplate: ValueReader.duration_template,
    DatetimeTemplate: ValueReader.datetime_template,
    Rate: ValueReader.rate,
    RateTemplate: ValueReader.rate,
    IntegerTemplate: ValueReader.integer_template,
    PoolUnits: ValueReader.pool_units,
    MachineResources: ValueReader.machine_resources,
    Tolerance: ValueReader.tolerance,
    OneOf: ValueReader.choice,
    TypeText: ValueReader.type_text,
    ErrorType: ValueReader.error_type,
    TemplateText: ValueReader.template,
    KeyPart: ValueReader.key_part,
    FilePath: ValueReader.file_path,
    Condition: ValueReader.condition,
    InvariantExpression: ValueReader.invariant,
    Items: ValueReader.items,
    Anything: ValueReader.anything,
    Argv: ValueReader.argv,
    ListOf: ValueReader.list_of,
    TableOf: ValueReader.table_of,
    Fields: ValueReader.fields,
}
