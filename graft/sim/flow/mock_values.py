"""Default results for mocked steps, derived from their declared types and from the expressions that read them.

For example, `when = "check.out.risk > 0.8"` yields a risk of 1.8, and `for_each = "fetch.out.items"` yields a list. The
flow therefore takes its main path by default.

One value can have several names: a map item is also the node's variable, a sub-flow argument is also a param, and a
sub-flow's result consists of its steps' results. Such aliases are unified with a union-find structure.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

import attrs
from attrs import Factory, define

from graft.expressions import FUNCTIONS, Tree, walk
from graft.expressions.functions import DATE_FUNCTIONS
from graft.expressions.trees import operation_of
from graft.plan import Block, Node, Param, Plan
from graft.plan.actions import FlowAction, ValueAction
from graft.plan.computed_limits import COUNTS, REPEAT_EVERY
from graft.plan.python_types import MAX_POSITIONS, PythonType, parse_python_type, part_type
from graft.plan.types import Type, field_type, head, is_number, problems

PARAMS: Final = "params"
NUMBERS: Final = frozenset({"-", "/", "//", "**"})
"""The operators whose operands must be numbers."""
DATES: Final = {"date": "2027-01-15", "datetime": "2027-01-15T08:00:00+00:00"}
STRING_FORMS: Final = {"Decimal": "{}", "UUID": "00000000-0000-4000-8000-{:012}", "time": "{:02}:00:00"}
"""The types that are stored as strings of a certain form, with a template for numbered examples."""

SCALARS: Final[dict[str, Any]] = {
    "string": "text",
    "int": 1,
    "float": 1.0,
    "bool": True,
    **DATES,
    "duration": 1.0,
    "bytes": 1,
    "record": {},
    "none": None,
    "any": "text",
}

MAX_LEVELS: Final = 12
"""The nesting limit, needed because a value's usage can be cyclic."""


@define(eq=False)
class ValueUsage:
    """The inferred usage of a value.

    `preferred` is a value that satisfies its readers, or None if any value does. `parent` is the union-find link.
    """

    fields: dict[str, ValueUsage] = Factory(dict)
    items: ValueUsage | None = None
    positions: dict[int, ValueUsage] = Factory(dict)  # the items of a tuple; merged into `items` once that is set
    length: int = 0  # if it is unpacked
    is_number: bool = False
    preferred: Any = None
    same: ValueUsage | None = None
    python_name: str = ""  # one of `STRING_FORMS`, if the value is the stored form of that type
    key_form: str = ""  # the template of a dict's keys, if they are not plain strings

    def known(self) -> ValueUsage:
        root = self
        while root.same is not None:
            root = root.same
        return root

    def field(self, name: str) -> ValueUsage:
        return self.known().fields.setdefault(name, ValueUsage())

    def item_at(self, position: int) -> ValueUsage:
        root = self.known()
        return root.positions.setdefault(position, root.items or ValueUsage())

    def item(self) -> ValueUsage:
        root = self.known()
        if root.items is None:
            root.items = ValueUsage()
            for usage in list(root.positions.values()):
                usage.unify(root.items)
        return root.items

    def prefer(self, value: Any) -> None:
        """Set the preferred value, unless there already is one."""
        root = self.known()
        root.preferred = value if root.preferred is None else root.preferred

    def declare(self, type_: PythonType) -> None:
        """Record the parts of the value that have one of the `STRING_FORMS`."""
        if len(members := [member for member in type_.members if member.name not in ("int", "Any")]) != 1:
            return
        (member,) = members
        if member.name == "dict" and member.args:
            key = member.args[0].name
            self.known().key_form = "{}" if key == "key" else STRING_FORMS.get(key, "")
        if member.name in STRING_FORMS:
            self.known().python_name = member.name
        elif member.name in ("record", "object"):
            for name, part in zip(member.fields, member.args, strict=True):
                if part.rich_names & STRING_FORMS.keys():
                    self.field(name).declare(part)
        elif member.name in ("tuple", "namedtuple"):
            self.known().length = len(member.args)
            for position, part in enumerate(member.args):
                usage = self.item_at(position)
                usage.declare(part)
                usage.known().is_number |= part.name in ("int", "float", "timedelta")
                usage.prefer(DATES.get(part.name))
        elif member.name != "enum" and member.rich_names & STRING_FORMS.keys():
            for part in part_type(member).members:
                self.item().declare(part)

    def unify(self, other: ValueUsage) -> None:
        """Unify two aliases of the same value."""
        one, two = self.known(), other.known()
        if one is two:
            return
        one.same = two
        two.is_number |= one.is_number
        two.python_name = two.python_name or one.python_name
        two.key_form = two.key_form or one.key_form
        two.length = two.length or one.length
        two.prefer(one.preferred)
        if one.items is not None:
            two.item().unify(one.items)
        for position, value in one.positions.items():
            two.item_at(position).unify(value)
        for name, value in one.fields.items():
            two.field(name).unify(value)


def infer_usage(plan: Plan) -> dict[str, ValueUsage]:
    """Return the usage of `params` and of each step's result, by the step's name in `[sim]`."""
    reader, params = _Reader(plan.blocks), ValueUsage()
    reader.read_block(0, "", {PARAMS: params})
    for param in plan.root.params:  # so that a result compared with a numeric param is a number
        params.field(param.name).known().is_number |= is_number(param.type)
    return reader.usages | {PARAMS: params}


class _Reader:
    """A plan visitor. In `names`, comprehension variables are prefixed with a space."""

    def __init__(self, blocks: tuple[Block, ...]) -> None:
        self._blocks = blocks
        self.usages: dict[str, ValueUsage] = {}

    def read_block(self, index: int, prefix: str, names: Mapping[str, ValueUsage]) -> ValueUsage:
        """Visit a block whose step names start with `prefix`, and return the usage of its result."""
        block = self._blocks[index]
        nodes = (*block.nodes, *block.finals)
        results = {node.name: ValueUsage() for node in nodes}
        self.usages |= {prefix + name: result for name, result in results.items()}
        outputs = {
            node.name: results[node.name] if node.for_each is None else ValueUsage(items=results[node.name])
            for node in nodes
        }
        names = {**names, **{f"{name}.out": value for name, value in outputs.items()}}
        for node in nodes:
            self._read_node(node, prefix, names, results[node.name])
        return ValueUsage(outputs) if block.outputs is None else _read(block.outputs, names)

    def _read_node(self, node: Node, prefix: str, names: Mapping[str, ValueUsage], result: ValueUsage) -> None:
        local_names = {**names, f"{node.name}.out": result}  # a map item sees its own result
        if node.for_each is not None:
            local_names[node.for_each.name] = _read(node.for_each.items, names).item()
        for tree in expressions_in(node):
            _read(tree, local_names)
        for key, tree in node.computed_limits:
            # Record that an expression must give a valid limit.
            if key in COUNTS:
                _value(tree, local_names).known().is_number = True
            elif tree[0] == "format":  # It appends a unit.
                for part in tree[1:]:
                    _value(part, local_names).prefer("1")
            else:
                _value(tree, local_names).prefer("1s" if key == REPEAT_EVERY else "1h")
        if node.concurrency is not None and (rate := node.concurrency.computed_rate) is not None:
            for part in rate[1:] if rate[0] == "format" else (rate,):
                _value(part, local_names).prefer("1/s" if part is rate else "1")
        if isinstance(node.action, ValueAction):
            _value(node.action.value, local_names).unify(result)
        opened = node.action.opens()
        if opened is not None:
            inner = (
                {PARAMS: _read(node.action.with_, local_names)} if isinstance(node.action, FlowAction) else local_names
            )
            self.read_block(opened, f"{prefix}{node.name}/", inner).unify(result)


def _read(tree: Tree, names: Mapping[str, ValueUsage]) -> ValueUsage:
    """Record how an expression uses values, and return the usage of its result."""
    parts, names = list(walk(tree)), dict(names)
    for part in parts:
        if part[0] in ("listcomp", "dictcomp"):
            for (variable, *_), items, _ in part[-1]:
                names[f" {variable}"] = _value(items, names).item()
    for part in parts:
        match part:
            case ("python", inner, types, _):
                _read_typed(inner, list(map(parse_python_type, types)), names)
            case ("compare", left, ((op, right), *_)):
                _compare(left, op, right, names)
            case ("binary", op, left, right):
                for one, other in ((left, right), (right, left)):
                    value = _value(one, names)
                    value.known().is_number |= op in NUMBERS
                    value.prefer(_constant(other))
            case ("call", "unpack", (items, ("const", int(length))), _):
                _value(items, names).known().length = length
            case ("call", name, arguments, _):
                for number, argument in enumerate(arguments):
                    _record_argument(_value(argument, names), FUNCTIONS[name].parameter(number).accepts[0], name)
            case ("attr" | "index", *_):
                _value(part, names)  # registers the field or item on its owner
    return _value(tree, names)


def _read_typed(tree: Tree, types: list[PythonType], names: Mapping[str, ValueUsage]) -> None:
    """Record the operands of an operation on Python values."""
    for operand, type_ in zip(operation_of(tree)[1], types, strict=True):
        _value(operand, names).declare(type_)
    match tree:
        case ("call", name, (first, *_), _) if name in DATE_FUNCTIONS and types[0].names <= {"str", "Any"}:
            is_duration = DATE_FUNCTIONS[name].params[0].accepts[0] == "duration"
            _value(first, names).prefer("1s" if is_duration else DATES["datetime"])
        case ("compare", left, ((op, ("const", str(limit))),)) if op != "==" and "Decimal" in types[1].names:
            with suppress(ValueError):
                _value(left, names).prefer(_satisfying(op, float(limit)))


def _value(tree: Tree, names: Mapping[str, ValueUsage]) -> ValueUsage:
    """Return the usage record that an expression refers to, or a new one if it is anonymous."""
    match tree:
        case ("var", name):
            return names.get(name, ValueUsage())
        case ("local", name):
            return names.get(f" {name}", ValueUsage())
        case ("attr", owner, name) | ("index", owner, ("const", str(name))):
            return _value(owner, names).field(name)
        case ("index", owner, ("const", int(position))) if 0 <= position < MAX_POSITIONS:
            return _value(owner, names).item_at(position)
        case ("index", owner, _):
            return _value(owner, names).item()
        case ("call", "default" | "strip", (first, *_), _) | ("python", ("call", "unpack", (first, _), _), _, _):
            return _value(first, names)
        case ("call", "column", (records, ("const", name)), _):
            return ValueUsage(items=_value(records, names).item().field(name))
        case ("list", *items):
            return ValueUsage(positions={position: _value(item, names) for position, item in enumerate(items)})
        case ("listcomp", item, _):
            return ValueUsage(items=_value(item, names))
        case ("dict", *pairs):
            return ValueUsage({key[1]: _value(value, names) for key, value in pairs if key[0] == "const"})
    return ValueUsage()


def _constant(tree: Tree) -> Any:
    return tree[1] if tree[0] == "const" else [] if tree == ("list",) else None


def _compare(left: Tree, op: str, right: Tree, names: Mapping[str, ValueUsage]) -> None:
    one, other = _value(left, names), _value(right, names)
    one.prefer(_satisfying(op, _constant(right)))
    other.prefer(_constant(left))
    if op not in ("!=", "in", "not in") and "const" not in (left[0], right[0]):
        one.unify(other)


def _satisfying(op: str, other: Any) -> Any:
    """Return a value for which `value op other` holds."""
    if type(other) not in (int, float):
        return other if op == "==" else None
    return {"==": other, ">": other + 1, ">=": other, "<": other - 1, "<=": other}.get(op)


def _record_argument(value: ValueUsage, expected: Type, function: str) -> None:
    """Record that a value is passed to a function parameter of the expected type."""
    if expected == ("list", "any"):
        value.item().known().is_number |= function == "sum"
    elif function in ("int", "float"):
        value.prefer("1")
    else:
        value.known().is_number |= expected in ("int", "float")


def expressions_in(record: Any) -> Iterator[Tree]:
    """Yield every expression in a node."""
    if attrs.has(type(record)):
        for field in attrs.fields(type(record)):
            value = getattr(record, field.name)
            if field.name == "computed_limits":
                yield from (tree for _, tree in value)
            elif "Tree" in str(field.type) and isinstance(value, tuple) and value:
                parts = value if str(field.type).startswith("tuple") else (value,)
                yield from (part for part in parts if isinstance(part, tuple))  # cache keys also contain strings
            else:
                yield from expressions_in(value)
    elif isinstance(record, tuple):
        for item in record:
            yield from expressions_in(item)


def example_value(type_: Type, read: ValueUsage | None = None, *, number: int = 1, level: int = 0) -> Any:
    """Return a value of `type_` that satisfies its readers if possible. `number` makes list items distinct."""
    read = ValueUsage() if read is None or level == MAX_LEVELS else read.known()

    def part(type_: Type, read: ValueUsage | None, number: int = number) -> Any:
        return example_value(type_, read, number=number, level=level + 1)

    if read.python_name and not problems(type_, typed := _typed_example(read, number)):
        return typed
    if read.preferred is not None and not problems(type_, read.preferred):
        return read.preferred
    match head(type_):
        case "optional":
            return part(type_[1], read)
        case "union":
            return part(next((variant for variant in type_[1:] if _can_be_read(variant, read)), "any"), read)
        case "list":
            return [part(type_[1], usage, i) for i, usage in enumerate(_item_usages(read), 1)]
        case "table":
            names = [read.key_form.format(i) for i in (1, 2)] if read.key_form else "ab"
            return {name: part(type_[1], _item_usages(read)[0], i) for i, name in enumerate(names, 1)}
        case "enum":
            return type_[1][0]
        case "record" if not isinstance(type_, str):
            return {name: part(member_type, read.fields.get(name)) for name, member_type in type_[1]}
        case "any" | "record" if read.fields:
            return {name: part("any", usage) for name, usage in read.fields.items()}
        case "any" if read.items or read.positions:
            return [part("any", usage, i) for i, usage in enumerate(_item_usages(read), 1)]
        case "any" if read.is_number:
            return number
        case "string" | "any" if number > 1:
            return f"text {number}"
        case "int":
            return number
    return SCALARS[head(type_)]


def _item_usages(read: ValueUsage) -> list[ValueUsage | None]:
    """Return the usage of each item of a mocked list: two items, or as many as are read by position."""
    other = read.items or next(iter(read.positions.values()), None)
    return [read.positions.get(position, other) for position in range(read.length or max([1, *read.positions]) + 1)]


def _typed_example(read: ValueUsage, number: int) -> str:
    """Return a string of the form that the value's Python type requires, if possible the one that suits its readers."""
    example, suiting = STRING_FORMS[read.python_name].format(number), str(read.preferred)
    pattern = r"-?\d+(\.\d+)?" if read.python_name == "Decimal" else re.sub(r"\d", "[0-9a-f]", example)
    return suiting if re.fullmatch(pattern, suiting) else example


def _can_be_read(type_: Type, read: ValueUsage) -> bool:
    """Return whether a type supports the way in which expressions use the value."""
    if read.fields:
        return all(field_type(type_, name) is not None for name in read.fields)
    return head(type_) in ("list", "table") if read.items or read.positions else is_number(type_) or not read.is_number


def is_unconstrained(type_: Type) -> bool:
    """Return whether any part of a type is unconstrained."""
    if isinstance(type_, str) or type_ is None:
        return type_ in ("any", "record", None)
    return type_[0] != "enum" and any(
        map(is_unconstrained, dict(type_[1]).values() if type_[0] == "record" else type_[1:])
    )


def param_example(param: Param, usage: ValueUsage | None = None) -> Any:
    """Return a value within the param's bounds. `pattern` is ignored."""
    if param.values:
        return param.values[0]
    value = example_value(param.type, usage)
    if param.min is not None and isinstance(value, (int, float)):
        return max(value, param.min)
    if param.max is not None and isinstance(value, (int, float)):
        return min(value, param.max)
    return value
