"""The table of built-in functions, used by the evaluator, the type checker and the generated reference.

An implementation is pure, takes the meter first and charges it before allocating. The caller adds the location to its
errors. Some functions have no `call` and are compiled specially: `default` catches errors in its argument, `now_of_run`
reads a variable, and `as_type` and `bit_*` depend on Python types.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any

from attrs import evolve, frozen

from graft.expressions import dates
from graft.expressions import library as do
from graft.plan.types import (
    Type,
    element_type,
    field_type,
    head,
    is_integer,
    is_number,
    join,
    render_type,
    required,
    union,
)

Rule = Callable[[Sequence[Type]], Type]


@frozen
class FunctionParameter:
    """A parameter and the types that it accepts."""

    name: str
    accepts: tuple[Type, ...]
    required: bool = True
    keyword: bool = False  # keyword-only
    many: bool = False  # variadic

    @property
    def expected(self) -> str:
        return " or ".join("number" if type_ == "float" else _plain(type_) for type_ in self.accepts)


@frozen
class Function:
    """A built-in function. `result` is a type, or a function of the positional argument types."""

    name: str
    params: tuple[FunctionParameter, ...]
    result: Type | Rule
    doc: str
    call: Callable[..., Any] | None = None
    gives: str = ""  # the documented result type, if `result` is a function

    @property
    def signature(self) -> str:
        """The documented signature, such as `sorted(items: list, *, reverse: bool = …) -> list`."""
        returns = render_type(self.result) if not callable(self.result) else self.gives
        params = [_format_param(param) for param in self.params]
        named = [index for index, param in enumerate(self.params) if param.keyword]
        if named and not any(param.many for param in self.params):
            params.insert(named[0], "*")
        return f"{self.name}({', '.join(params)}) -> {returns}"

    @cached_property
    def arity(self) -> tuple[int, int | None]:
        """The minimum and maximum number of positional arguments. None is unlimited."""
        positional = [param for param in self.params if not param.keyword]
        return sum(param.required for param in positional), None if any(param.many for param in positional) else len(
            positional
        )

    def type_of(self, arguments: Sequence[Type]) -> Type:
        return self.result(arguments) if callable(self.result) else self.result

    def misuse(self, positional: int, keywords: Sequence[str]) -> str | None:
        """Return an error message if the argument count or the keywords are invalid."""
        minimum, maximum = self.arity
        if positional < minimum or (maximum is not None and positional > maximum):
            return f"{self.name}() takes {_count(minimum, maximum)}, got {positional}"
        for index, name in enumerate(keywords):
            known = [param.name for param in self.params if param.keyword]
            if name not in known:
                return f"{self.name}() takes no keyword `{name}`" + (
                    f"; it takes `{'`, `'.join(known)}`" if known else ""
                )
            if name in keywords[:index]:
                return f"{self.name}() got `{name}` twice"
        return None

    def parameter(self, index: int) -> FunctionParameter:
        """Return the parameter that receives a positional argument."""
        positional = [param for param in self.params if not param.keyword]
        return positional[min(index, len(positional) - 1)]


def _plain(type_: Type) -> str:
    return "list" if type_ == ("list", "any") else render_type(type_)


def _count(minimum: int, maximum: int | None) -> str:
    if maximum is None:
        return f"at least {minimum} argument{'s' * (minimum != 1)}"
    if minimum == maximum:
        return f"{minimum or 'no'} argument{'s' * (minimum != 1)}"
    return f"{minimum} to {maximum} arguments"


def _format_param(param: FunctionParameter) -> str:
    star = "*" if param.many else ""
    return f"{star}{param.name}: {param.expected}{'' if param.required or param.many else ' = …'}"


def element(type_: Type) -> Type:
    """Return the type that iteration yields: list items or record keys."""
    plain = required(type_)
    if head(plain) in ("record", "table"):
        return "string"
    return (element_type(plain) if head(plain) == "list" else "any") or "any"


def _extreme(types: Sequence[Type]) -> Type:
    return element(types[0]) if len(types) == 1 else union(types)


def _sum(types: Sequence[Type]) -> Type:
    inner = element(types[0])
    if inner == "bool" or is_integer(inner):
        return "int"
    return "float" if is_number(inner) else "any"


def _absolute(types: Sequence[Type]) -> Type:
    if types[0] == "any":
        return "any"
    return "int" if is_integer(types[0]) or types[0] == "bool" else "float"


def _rounded(types: Sequence[Type]) -> Type:
    return "int" if len(types) == 1 else _absolute(types)


def _list_of_items(types: Sequence[Type]) -> Type:
    return ("list", "string") if required(types[0]) == "string" else ("list", element(types[0]))


def _dict(types: Sequence[Type]) -> Type:
    return types[0] if head(types[0]) in ("record", "table") else "record"


def _default(types: Sequence[Type]) -> Type:
    return join(required(types[0]), types[1])


def _values(types: Sequence[Type]) -> Type:
    return ("list", types[0][1]) if head(types[0]) == "table" else ("list", "any")


def _one(*accepts: Type) -> Callable[[str], FunctionParameter]:
    return lambda name: FunctionParameter(name, accepts)


_text, _number, _list, _items_of, _any = (
    _one("string"),
    _one("float"),
    _one(("list", "any")),
    _one(("list", "any"), "record"),
    _one("any"),
)
_truth = FunctionParameter("values", (("list", "any"), "record"))


def _optional(parameter: FunctionParameter) -> FunctionParameter:
    return evolve(parameter, required=False)


_EXTREMES = (
    FunctionParameter("values", ("any",)),
    FunctionParameter("more", ("any",), required=False, many=True),
    FunctionParameter("default", ("any",), required=False, keyword=True),
)

_ALL = (
    Function(
        "len",
        (FunctionParameter("x", ("string", ("list", "any"), "record")),),
        "int",
        "The number of characters, items or fields.",
        do.length,
    ),
    Function(
        "min",
        _EXTREMES,
        _extreme,
        "The smallest list item or argument. An empty list returns `default`, or is an error.",
        do.minimum,
        "any",
    ),
    Function(
        "max",
        _EXTREMES,
        _extreme,
        "The largest list item or argument. An empty list returns `default`, or is an error.",
        do.maximum,
        "any",
    ),
    Function("sum", (_list("numbers"),), _sum, "The sum of the items; 0 for an empty list.", do.total, "number"),
    Function(
        "sorted",
        (_items_of("items"), FunctionParameter("reverse", ("bool",), required=False, keyword=True)),
        lambda types: ("list", element(types[0])),
        "The items in ascending order, or descending with `reverse`. The sort is stable.",
        do.sort_items,
        "list",
    ),
    Function("abs", (_number("x"),), _absolute, "The absolute value.", do.absolute, "number"),
    Function(
        "round",
        (_number("x"), _optional(FunctionParameter("digits", ("int",)))),
        _rounded,
        "The number rounded to an int, or to `digits` decimal places. Ties round to even.",
        do.round_number,
        "number",
    ),
    Function(
        "range",
        (
            FunctionParameter("start_or_stop", ("int",)),
            _optional(FunctionParameter("stop", ("int",))),
            _optional(FunctionParameter("step", ("int",))),
        ),
        ("list", "int"),
        "The ints from `start` (default 0) up to but excluding `stop`.",
        do.make_range,
    ),
    Function(
        "any",
        (_truth,),
        "bool",
        "Whether any item is true. Every item of a comprehension is evaluated.",
        do.any_true,
    ),
    Function(
        "all",
        (_truth,),
        "bool",
        "Whether all items are true. Every item of a comprehension is evaluated.",
        do.all_true,
    ),
    Function(
        "int",
        (FunctionParameter("x", ("string", "float", "bool")),),
        "int",
        "A string parsed as an int, or a number truncated to one.",
        do.to_int,
    ),
    Function(
        "float",
        (FunctionParameter("x", ("string", "float", "bool")),),
        "float",
        "A string or an int converted to a float.",
        do.to_float,
    ),
    Function("str", (_any("x"),), "string", "A string unchanged, or any other value as JSON.", do.to_str),
    Function("bool", (_any("x"),), "bool", "Whether it is true: not null, not 0, not empty.", do.to_bool),
    Function(
        "list",
        (FunctionParameter("x", (("list", "any"), "record", "string")),),
        _list_of_items,
        "The items of a list, the keys of a record, or the characters of a string.",
        do.to_list,
        "list",
    ),
    Function(
        "dict",
        (_items_of("x"),),
        _dict,
        "A record from a list of `[name, value]` pairs, or a record unchanged.",
        do.to_dict,
        "record",
    ),
    Function(
        "default",
        (_any("x"), _any("otherwise")),
        _default,
        "`x`, or `otherwise` if `x` is null or absent: the `out` of a skipped node, a missing field or item, or a "
        "field of null. 0, `''` and `false` are not replaced.",
        None,
        "any",
    ),
    Function(
        "join",
        (_list("items"), _text("separator")),
        "string",
        "The items converted to strings and joined by `separator`.",
        do.join_items,
    ),
    Function(
        "split",
        (_text("text"), _optional(_text("separator"))),
        ("list", "string"),
        "The string split at `separator`, or at whitespace by default.",
        do.split_string,
    ),
    Function("lower", (_text("text"),), "string", "The string in lower case.", do.lower),
    Function("upper", (_text("text"),), "string", "The string in upper case.", do.upper),
    Function(
        "strip",
        (_text("text"), _optional(_text("characters"))),
        "string",
        "The string without leading and trailing whitespace, or `characters`.",
        do.strip,
    ),
    Function(
        "replace",
        (_text("text"), _text("old"), _text("new")),
        "string",
        "The string with every `old` replaced by `new`.",
        do.replace,
    ),
    Function("starts_with", (_text("text"), _text("start")), "bool", "Whether `start` is a prefix.", do.starts_with),
    Function("ends_with", (_text("text"), _text("end")), "bool", "Whether `end` is a suffix.", do.ends_with),
    Function("json", (_any("x"),), "string", "Compact JSON.", do.as_json),
    Function("from_json", (_text("text"),), "any", "The value parsed from a JSON string.", do.from_json),
    Function(
        "hash",
        (_any("x"),),
        "string",
        "The hexadecimal SHA-256 of the JSON with sorted keys, stable across versions. 1 and 1.0 differ.",
        do.digest,
    ),
    Function(
        "count",
        (FunctionParameter("items", (("list", "any"), "string")), _optional(_any("value"))),
        "int",
        "The number of items equal to `value`, or of true items by default. For a string, the occurrences of `value`.",
        do.count_items,
    ),
    Function(
        "keys",
        (FunctionParameter("x", ("record",)),),
        ("list", "string"),
        "The names of a record's fields, in order.",
        do.keys,
    ),
    Function(
        "values",
        (FunctionParameter("x", ("record",)),),
        _values,
        "The values of a record's fields, in order.",
        do.values,
        "list",
    ),
    Function(
        "column", (_list("records"), _text("name")), ("list", "any"), "The field `name` of every record.", do.column
    ),
    Function(
        "now_of_run",
        (),
        "datetime",
        "The run's start time, the same on every attempt. Expressions have no other clock.",
        None,
    ),
    Function(
        "as_type",
        (_any("x"), _text("type")),
        "any",
        "`x`, which operators treat as the stored form of a Python type: `as_type('9.50', 'Decimal')`.",
    ),
    Function(
        "unpack",
        (FunctionParameter("items", (("list", "any"),)), FunctionParameter("length", ("int",))),
        lambda types: types[0],
        "`items`, or an error unless it has exactly `length` items.",
        do.unpack,
        "list",
    ),
    Function("bit_and", (_any("a"), _any("b")), "any", "Python's `&` of ints and sets; `and` of other values."),
    Function("bit_or", (_any("a"), _any("b")), "any", "The union of bits, sets or tables; `or` of other values."),
    Function("bit_not", (_any("x"),), "any", "Python's `~` of an int; `not` of other values."),
)

_DATE = FunctionParameter("x", ("date", "datetime", "string"))
_DURATION = FunctionParameter("x", ("duration", "string"))
_DATES = (
    Function(
        "duration",
        (_DURATION,),
        "duration",
        "A duration from a string such as `'1d 12h'`, or from seconds.",
        dates.to_seconds,
    ),
    Function("total_seconds", (_DURATION,), "float", "The length of a duration in seconds.", dates.to_seconds),
    Function("date", (_DATE,), "date", "The date of a datetime, or of an ISO 8601 string.", dates.to_date),
    Function("datetime", (_DATE,), "datetime", "A parsed ISO 8601 string, or midnight of a date.", dates.to_datetime),
    Function(
        "date_part",
        (_one(*_DATE.accepts, "duration")("x"), _text("name")),
        "int",
        "An attribute such as `year`, `hour` or `days`. If the type of `x` is known, write `x.year`.",
        dates.date_part,
    ),
    Function(
        "date_replace",
        (_DATE, *(FunctionParameter(name, ("int",), required=False, keyword=True) for name in dates.PARTS["datetime"])),
        lambda types: types[0],
        "The date or datetime with some parts replaced.",
        dates.date_replace,
        "any",
    ),
    Function("weekday", (_DATE,), "int", "The day of the week, from 0 for Monday to 6 for Sunday.", dates.weekday),
    Function("isoformat", (_DATE,), "string", "The ISO 8601 form, with `+00:00` for UTC.", dates.isoformat),
    Function(
        "strftime",
        (_DATE, _text("format")),
        "string",
        "The date or datetime formatted as in Python, without `%Z`, `%c`, `%x`, `%X` and `%s`.",
        dates.strftime,
    ),
    Function("timestamp", (_DATE,), "float", "The Unix time of a datetime with a UTC offset.", dates.timestamp),
    Function(
        "astimezone",
        (_DATE, _text("zone")),
        "datetime",
        "The same instant in an IANA time zone, or at an offset such as `'+09:00'`.",
        dates.astimezone,
    ),
)

DATE_FUNCTIONS: dict[str, Function] = {function.name: function for function in _DATES}
FUNCTIONS: dict[str, Function] = {function.name: function for function in _ALL} | DATE_FUNCTIONS


def column_type(records: Type, name: str) -> Type | None:
    """Return the type of `column(records, name)`, or None if there is no such field."""
    inner = element(records)
    field = field_type(inner, name)
    return None if field is None else ("list", field)
