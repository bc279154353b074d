"""The marks on fields that hold their defaults."""

import dataclasses
import itertools
import sys
from typing import NamedTuple

import msgspec
import pytest

from graft.plan import Node
from graft.plan.actions import PythonAction
from graft.plan.defaults import (
    default_values,
    defaults_in_summary,
    encode_summary,
    with_changed_fields,
    with_marks,
    without_marks,
)
from graft.values import CodecError, Encoder, decode
from graft.values.defaults import changed_fields, default_paths
from graft.worker.cache.values import input_values

counter = itertools.count()


class Point(NamedTuple):
    x: int = 0
    y: int = 0


class Tags(msgspec.Struct, rename="upper"):
    names: list[str] = []


@dataclasses.dataclass
class Order:
    number: int = dataclasses.field(default_factory=counter.__next__)
    tags: Tags = dataclasses.field(default_factory=Tags)
    is_paid: object = False


def marked(value):
    return Encoder(None, marks_defaults=True).exact(value)


def test_no_factory_is_called_and_types_count():
    order = Order(is_paid=0)
    assert default_paths([order]) == [(0, "tags"), (0, "tags", "NAMES")]
    assert next(counter) == order.number + 1


def test_marks_change_neither_arguments_nor_cache_keys():
    value = [Order(), Order(is_paid=True), {Point(), Point(1), Point(0, 1)}, {"defaults": 1}]
    plain = Encoder(None).exact(value)
    assert marked(value) != plain == without_marks(marked(value))
    assert with_marks(plain, default_values(marked(value))) == marked(value)
    arguments = {"value": with_changed_fields(marked(value), changed_fields(value))}
    assert input_values(Node("a", PythonAction("a:b")), lambda _: arguments, str) == {"with_": {"value": plain}}


def test_a_named_tuple_ignores_an_unknown_field_only_at_its_default(monkeypatch):
    default = marked(Point(1))
    changed = marked(Point(1, 2))

    class Older(NamedTuple):
        x: int

    monkeypatch.setattr(sys.modules[__name__], "Point", Older)
    assert decode(default) == (1,)
    with pytest.raises(CodecError, match="`y`"):
        decode(changed)


def test_a_summary_is_still_the_json_form():
    form = {"a": [{"b": '\t"', "\t": 1}], "c": {"d": 1}}
    paths = {("a", 0, "b"), ("c",), ("c", "d")}
    assert msgspec.json.decode(encode_summary(form, paths)) == form
    assert defaults_in_summary(encode_summary(form, paths)) == paths
