"""Shapes: declarative descriptions of the value that a key accepts.

`graft_dsl.reader.values` validates values against them, and the schema and reference are generated from them.
"""

from __future__ import annotations

from typing import Final

import msgspec

from graft.plan.placement import EXECUTOR_NAME, misspelled_local
from graft_dsl.grammar.names import TARGET


class Text(msgspec.Struct, frozen=True):
    """A literal string."""

    expected: str = "a string"
    empty: bool = False
    plain: bool = False  # reject `${…}`
    pattern: str = ""  # a regular expression that the whole string must match


class Name(msgspec.Struct, frozen=True):
    """An identifier: a letter, followed by letters, digits, `_` or `-`."""

    of: str = "node"


class Bool(msgspec.Struct, frozen=True):
    pass


MAX_INT32: Final = 2**31 - 1
UNLIMITED: Final = "unlimited"


class Integer(msgspec.Struct, frozen=True):
    minimum: int = 0
    maximum: int = MAX_INT32
    unlimited: int | None = None  # the number that `UNLIMITED` stands for, if that is accepted
    or_template: bool = False


class Number(msgspec.Struct, frozen=True):
    minimum: float = 0.0
    maximum: float = 1e9


class Bound(msgspec.Struct, frozen=True):
    """A param's `min` or `max`, interpreted according to the param's type."""


class Duration(msgspec.Struct, frozen=True):
    """A duration, converted to milliseconds. `positive` rejects zero."""

    positive: bool = False
    or_template: bool = False


class DurationTemplate(msgspec.Struct, frozen=True):
    """A duration or a template."""


class DatetimeTemplate(msgspec.Struct, frozen=True):
    """A timezone-aware datetime or a template."""


class Rate(msgspec.Struct, frozen=True):
    """A rate, converted to `(count, milliseconds)`."""


class RateTemplate(msgspec.Struct, frozen=True):
    """A rate or a template."""


class IntegerTemplate(msgspec.Struct, frozen=True):
    """A bounded integer or a template."""

    minimum: int
    maximum: int


class PoolUnits(msgspec.Struct, frozen=True):
    """Units by pool name. Cluster pools are named `cluster.NAME`."""


class MachineResources(msgspec.Struct, frozen=True):
    """Machine resources by name, converted by `graft.plan.quantities`."""


class Tolerance(msgspec.Struct, frozen=True):
    """A number of items or a percentage of them; becomes `(number, is_percentage)`."""


class OneOf(msgspec.Struct, frozen=True):
    """A fixed choice. `or_class` also accepts `package.module:Class`, and `or_executor` an executor's name."""

    values: tuple[str, ...]
    default: str | None = None
    or_class: bool = False
    or_executor: bool = False

    def accepts(self, text: str) -> bool:
        if text in self.values or (self.or_class and TARGET.fullmatch(text)):
            return True
        return self.or_executor and bool(EXECUTOR_NAME.fullmatch(text)) and not misspelled_local(text)


class TypeText(msgspec.Struct, frozen=True):
    """A type, as text or as a table of fields."""


class ErrorType(msgspec.Struct, frozen=True):
    """An error type pattern."""


class TemplateText(msgspec.Struct, frozen=True):
    """A scalar or a template. A string that is a single `${…}` keeps the expression's type."""

    expected: str = "a string"


class KeyPart(msgspec.Struct, frozen=True):
    """A cache key component: a keyword, a template or a glob pattern."""


class FilePath(msgspec.Struct, frozen=True):
    """A path, which may be a template."""

    expected: str = "a path"


class Condition(msgspec.Struct, frozen=True):
    """A boolean expression, bare or in `${…}`."""


class InvariantExpression(msgspec.Struct, frozen=True):
    """A simulation invariant: a boolean expression over a whole run."""


class Items(msgspec.Struct, frozen=True):
    """A list or table to map over, or a bare expression that gives one."""


class Matrix(msgspec.Struct, frozen=True):
    """A matrix: named lists, plus `exclude` and `add`."""


class Anything(msgspec.Struct, frozen=True):
    """Any TOML value. Its strings are templates."""


class Argv(msgspec.Struct, frozen=True):
    """A list of templates, the program first; or one template that gives such a list."""


class ListOf(msgspec.Struct, frozen=True):
    """A list. `is_command` marks an interpreter's command line. With `or_single`, a string stands for itself."""

    element: Shape
    min_length: int = 0
    is_command: bool = False
    or_single: bool = False


class TableOf(msgspec.Struct, frozen=True):
    """A table with arbitrary keys, described by `key`."""

    element: Shape
    key: str = "name"


class KeySpec(msgspec.Struct, frozen=True):
    shape: Shape
    doc: str = ""
    required: bool = False


class Fields(msgspec.Struct, frozen=True):
    """A table with fixed keys.

    A non-table value is assigned to the `shorthand` key. `elsewhere` holds hints for commonly misplaced keys.
    """

    keys: dict[str, KeySpec]
    shorthand: str | None = None
    example: str = ""
    elsewhere: dict[str, str] = msgspec.field(default_factory=dict)


class Nodes(msgspec.Struct, frozen=True):
    """A table of nodes by name."""


class Templates(msgspec.Struct, frozen=True):
    """Partial node definitions by name."""


class Form(msgspec.Struct, frozen=True):
    """A table of fields by name, each declared like a param."""


class AttachedNode(msgspec.Struct, frozen=True):
    """A task attached to another node. A string is shorthand for a `python` target."""

    own_keys: Fields | None = None  # those that it has besides the keys of a task


Shape = (
    Text
    | Name
    | Bool
    | Integer
    | Number
    | Bound
    | Duration
    | DurationTemplate
    | DatetimeTemplate
    | Rate
    | RateTemplate
    | IntegerTemplate
    | PoolUnits
    | MachineResources
    | Tolerance
    | OneOf
    | TypeText
    | ErrorType
    | TemplateText
    | KeyPart
    | FilePath
    | Condition
    | InvariantExpression
    | Items
    | Matrix
    | Anything
    | Argv
    | ListOf
    | TableOf
    | Fields
    | Nodes
    | Templates
    | Form
    | AttachedNode
)


_DESCRIPTIONS: dict[type, str] = {
    Bool: "true or false",
    Bound: "a number, or a string with a unit",
    Duration: 'a duration such as "90s", "1.5h" or "2d"',
    DurationTemplate: 'a duration such as "15m", or a template',
    DatetimeTemplate: "a datetime with an offset, such as 2026-12-24T18:00:00+01:00, or a template",
    Rate: 'a rate such as "50/s", "3000/m" or "10/h"',
    RateTemplate: 'a rate such as "50/s", "3000/m" or "10/h", or a template',
    PoolUnits: "a table of integers by pool name",
    MachineResources: 'a table such as { cpu = 2, memory = "4GiB", gpu = 1 }',
    Tolerance: 'a number of items or a percentage such as "10%"',
    TypeText: 'a type such as "int" or "list[string]", or a table of fields',
    KeyPart: '"inputs", "code", "file:PATTERN", or a string with `${…}`',
    ErrorType: 'an error type such as "timeout", "exit.1", "http.5xx" or "*"',
    Condition: "a boolean expression",
    InvariantExpression: "a boolean expression over the run",
    Items: "a list, a table, or an expression that returns one",
    Matrix: 'a table of lists such as { py = ["3.11", "3.12"], os = ["linux", "mac"] }',
    Anything: "any value",
    Argv: "a list of strings: the program and its arguments",
    Nodes: "a table of nodes",
    Templates: "a table of node templates",
    Form: "a table of fields, each written like a param",
    AttachedNode: 'a command, a request or a function, such as { python = "shop.pay:refund" }',
}


def describe_shape(shape: Shape, plural: bool = False) -> str:
    """Describe a shape for diagnostics, e.g. "a list of node names"."""
    match shape:
        case Integer(or_template=True) | Duration(or_template=True):
            return f"{describe_shape(msgspec.structs.replace(shape, or_template=False))}, or a template"
        case Text() | TemplateText() | FilePath():
            return "strings" if plural else shape.expected
        case Name():
            return (
                f"{shape.of} names" if plural else f"the name of {'an' if shape.of[0] in 'aeiou' else 'a'} {shape.of}"
            )
        case OneOf(or_executor=True):
            return ", ".join(f'"{choice}"' for choice in shape.values) + " or the name of an executor"
        case OneOf():
            *others, last = [*shape.values, *(["package.module:Class"] if shape.or_class else [])]
            return " or ".join([", ".join(f'"{choice}"' for choice in others)] * bool(others) + [f'"{last}"'])
        case Integer():
            if plural:
                return f"integers from {shape.minimum} to {shape.maximum}"
            if shape.maximum < MAX_INT32:
                return f"an integer from {shape.minimum} to {shape.maximum}"
            text = "an integer" + (f", {shape.minimum} or more" if shape.minimum else "")
            return text if shape.unlimited is None else f'{text}, or "{UNLIMITED}"'
        case IntegerTemplate():
            return f"an integer from {shape.minimum} to {shape.maximum}, or a template"
        case Number():
            return f"a number from {shape.minimum:g} to {shape.maximum:g}"
        case ListOf(or_single=True):
            return f"{describe_shape(shape.element)}, or a list of them"
        case ListOf():
            return f"a list of {describe_shape(shape.element, plural=True)}"
        case TableOf():
            return f"a table of {describe_shape(shape.element, plural=True)}"
        case Fields():
            return "tables" if plural else f"a table such as {shape.example}"
    text = _DESCRIPTIONS[type(shape)]
    plurals = {
        ErrorType: "error types",
        Anything: "values",
        InvariantExpression: "expressions",
        KeyPart: 'parts such as "code" and "file:data/*.csv"',
    }
    return plurals.get(type(shape), text) if plural else text
