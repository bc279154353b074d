"""Annotations convert arguments in every style: deferred or quoted, through aliases, and beside unresolvable names."""

import sys
import types
import uuid
from datetime import date
from decimal import Decimal

import pytest

from graft.plan.python_types import annotated_type, part_type
from graft.usercode.by_value.pickling import store_task
from graft.usercode.functions import inspect_function, resolve
from graft.usercode.signatures import signature_of

PRELUDE = """
import functools, typing
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import TYPE_CHECKING, Annotated, NamedTuple, NotRequired, Optional, ReadOnly, TypedDict
import attrs, msgspec
from graft import task
if TYPE_CHECKING:
    from logging import Logger
    from graft import Context

type Money = Decimal
type Price = Annotated[Money, "gross"]
type Many[T = Money] = list[T]
type ByName[T] = dict[str, Many[T]]
type Tree = list[Tree]
type Logged = tuple[Money, Logger]
"""
RECORDS = {
    "dataclass": "@dataclass\nclass Line:",
    "attrs": "@attrs.define\nclass Line:",
    "struct": "class Line(msgspec.Struct):",
}
ONE = Decimal("1.10")


@pytest.fixture(params=["", "from __future__ import annotations"], ids=["deferred", "future"])
def header(request):
    return request.param + PRELUDE


@pytest.fixture(params=["in_place", "by_value"])
def load(request, header, tmp_path, monkeypatch):
    """Run a script, and return its task `step` as a worker sees it."""

    def load(source):
        module = types.ModuleType(f"script_{uuid.uuid4().hex}")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(header + source, vars(module))
        if request.param == "in_place":
            return inspect_function("step", module.step)
        target = store_task(module.step, tmp_path)
        vars(module).clear()
        return resolve(target, tmp_path)

    return load


@pytest.mark.parametrize(
    ("annotation", "type_", "stored", "expected"),
    [
        ("Decimal", "string", "1.10", ONE),
        ("'Decimal'", "string", "1.10", ONE),
        ("Money", "string", "1.10", ONE),
        ("Price | None", ("optional", "string"), "1.10", ONE),
        ("Many", ("list", "string"), ["1.10"], [ONE]),
        ("Many[date]", ("list", "date"), ["2027-01-09"], [date(2027, 1, 9)]),
        ("Many[Many['Money']]", ("list", ("list", "string")), [["1.10"]], [[ONE]]),
        ("ByName[Price]", ("table", ("list", "string")), {"a": ["1.10"]}, {"a": [ONE]}),
        ("Tree", ("list", "any"), [[[]]], [[[]]]),
        ("Logged", ("list", "any"), ["1.10", "log"], (ONE, "log")),
        ("dict[Decimal, Logger]", "record", {"1.10": 1}, {ONE: 1}),
        ("Logger", None, "1.10", "1.10"),
        ("Optional[Logger]", None, "1.10", "1.10"),
        ("'the gross amount'", None, "1.10", "1.10"),
    ],
)
def test_an_annotation_converts_its_argument_beside_an_unresolvable_one(load, annotation, type_, stored, expected):
    step = load(f"@task\ndef step(value: {annotation}, log: Logger | None = None) -> Logger: ...")
    assert signature_of(step).params == (("value", type_, True), ("log", None, False))
    assert repr(step.bind({"value": stored})["value"]) == repr(expected)


@pytest.mark.parametrize("record", RECORDS.values(), ids=RECORDS)
def test_an_unresolvable_field_costs_only_its_own_conversion(load, record):
    step = load(f"""
{record}
    amount: Money
    next: Line | None = None
    log: Logger | None = None
def step(lines: list[Line]): ...
""")
    (line,) = step.bind({"lines": [{"amount": "1.10", "next": {"amount": "2"}}]})["lines"]
    assert (line.amount, line.next.amount, line.log) == (ONE, 2, None)


def test_typed_dicts_and_named_tuples_convert_their_other_fields(load):
    step = load("""
class Row(TypedDict):
    amount: Money
    log: NotRequired[Logger]
class Pair(NamedTuple):
    amount: Money
    log: Logger
def step(row: Row, pair: Pair): ...
""")
    assert step.bind({"row": {"amount": "1.10"}, "pair": ["1.10", 1]}) == {"row": {"amount": ONE}, "pair": (ONE, 1)}


@pytest.mark.parametrize(
    ("source", "annotation"),
    [
        ("@dataclass\nclass Row[T]: amount: T", "Row[Money]"),
        ("@dataclass\nclass Row[T = Money]: amount: T", "Row"),
        ("@dataclass\nclass Base[T]: amount: T\nclass Row(Base[Money]): log: Logger", "Row"),
        ("@dataclass\nclass Base[T]: amount: T\nclass Row[U, T](Base[U]): ...", "Row[Money, int]"),
        ("class Row[T = Money](NamedTuple): amount: T", "Row"),
        ("class Row(TypedDict): amount: ReadOnly[Money]", "Row"),
        ("class Row[T](TypedDict): amount: ReadOnly[NotRequired[T]]", "Row[Money]"),
        ("class Base[T](TypedDict): amount: T\nclass Row(Base[Money]): ...", "Row"),
    ],
)
def test_the_field_of_a_generic_record_has_the_type_of_its_argument(load, source, annotation):
    step = load(f"{source}\ndef step(row: {annotation}): ...")
    row = step.bind({"row": ["1.10"] if "NamedTuple" in source else {"amount": "1.10"}})["row"]
    assert (row["amount"] if isinstance(row, dict) else row.amount) == ONE
    assert part_type(annotated_type(step.params["row"].annotation), "amount").name == "Decimal"


def test_a_generic_result_may_contain_itself_with_other_arguments_that_are_not_hashable(load):
    step = load("""
@dataclass
class Row[T]:
    amount: T
    rest: "Row[list[T]] | None"
def step() -> Row[Annotated[Money, ["gross"]]]: ...
""")
    assert part_type(annotated_type(step.returns), "amount").name == "Decimal"


@pytest.mark.parametrize("annotation", ["Context", "Context | None", "Optional[Context]", "graft.Context"])
def test_an_unresolvable_context_is_recognized_by_name(load, annotation):
    step = load(f"def step(run: {annotation}, amount: Decimal): ...")
    assert (step.context, step.bind({"amount": "1.10"})) == ("run", {"amount": ONE})


def test_decorated_and_generic_functions_and_class_nodes(load):
    wrapped = load("""
def logged(function):
    return functools.wraps(function)(lambda **arguments: function(**arguments))
@logged
def step[T: Logger](pair: tuple[T, Money], log: Logger | None = None): ...
""")
    assert wrapped.bind({"pair": [1, "1.10"]}) == {"pair": (1, ONE)}
    node = load("""
@dataclass
class Config:
    amount: Money
@task
class step:
    def execute(self, ctx: Context, config: Config): ...
""")
    assert node.bind({"amount": "1.10"})["config"].amount == ONE


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs `lazy import`")
def test_lazily_imported_annotations(load):
    step = load("""
lazy from uuid import UUID
lazy import pathlib
lazy from not_installed import Frame
def step(id: UUID, ids: list[UUID], path: pathlib.PurePath | None, frame: Frame, frames: dict[UUID, Frame]): ...
""")
    key = uuid.UUID(int=1)
    bound = step.bind({"id": str(key), "ids": [str(key)], "path": "a", "frame": 1, "frames": {}})
    assert (bound["id"], bound["ids"], bound["path"].name, bound["frame"]) == (key, [key], "a", 1)
