"""A value for every codec, by family. Each is a function, so that a flow and a task can both build it."""

import dataclasses
import enum
import hashlib
import ipaddress
import re
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from pathlib import Path, PurePosixPath, PureWindowsPath
from string import Template
from typing import NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic

import graft

Span = namedtuple("Span", "start end")


class Point(NamedTuple):
    x: int
    y: float = 0.5


class Color(enum.Enum):
    RED = enum.auto()
    GREEN = enum.auto()
    CRIMSON = RED


class Level(enum.IntEnum):
    LOW = 10
    HIGH = 20


class Size(enum.StrEnum):
    SMALL = "s"


class Planet(enum.Enum):
    EARTH = (5.97, 6.37)


class Access(enum.Flag):
    READ = 1
    WRITE = 2
    RUN = 4


class Bits(enum.IntFlag):
    ONE = 1


@dataclasses.dataclass
class Order:
    id: int
    at: Point
    color: Color
    tags: frozenset[int] = frozenset({8, 16, 1})

    def __post_init__(self):
        self.label = f"order {self.id}"


@dataclasses.dataclass(frozen=True, slots=True)
class Box[T]:
    item: T


@attrs.define
class Account:
    name: str
    balance: Decimal


class Event(msgspec.Struct, rename="camel", frozen=True):
    event_id: int
    span: Span


class User(pydantic.BaseModel, extra="allow"):
    name: str
    level: Level = Level.LOW
    _note: str = pydantic.PrivateAttr("private")

    @pydantic.computed_field
    @property
    def initial(self) -> str:
        return self.name[0]


class Admin(User):
    since: date

    @pydantic.field_serializer("since")
    def serialize_since(self, since):
        return since.year


class Page[T](pydantic.BaseModel):
    items: list[T]


class Names(pydantic.RootModel[list[str]]):
    pass


class Opaque:
    def __init__(self, number):
        self.number = number


# These exist before any result is decoded, so the release restores their parameters.
IntPage = Page[int]
UserPage = Page[User]

graft.register_codec(
    Template,
    write=lambda template, file: file.write(template.template.encode()),
    read=lambda file: Template(file.read().decode()),
    summary=lambda template: template.template,
)


def standard():
    return {
        "scalars": [None, True, 1, -0.0, 2.5, 2**70, "é\n"],
        "non_finite": [float("nan"), float("-inf")],
        "dict": {"b": 1, "a": {"$graft": 2, "nested": []}},
        "dict_keys": {2: "int", (1, 2): "tuple", Color.RED: "enum", Span(1, 2): "span", None: 0},
        "tuple": (1, ("a", [2])),
        "int_set": {100, 8, 16, 9, 1, -3},
        "str_set": {"pear", "apple", "fig", "kiwi"},
        "frozenset": frozenset({frozenset({"b", "a"}), (2, 1), Level.HIGH, Point(1)}),
        "empty": [set(), (), {}, b""],
        "bytes": [b"\x00\xff", bytearray(b"ab")],
        "numbers": [Decimal("1.10"), Decimal("NaN"), Fraction(1, 3), 1 + 2j],
        "dates": [date(2024, 2, 29), time(1, 2, 3, 4), time(1, tzinfo=UTC), timedelta(1, 2, 3)],
        "datetimes": [
            datetime.fromisoformat("2024-01-02T03:04:05"),
            datetime(2024, 1, 2, tzinfo=UTC),
            datetime(2024, 1, 2, tzinfo=timezone(timedelta(hours=2), "EET")),
            datetime(2024, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"), fold=1),
        ],
        "uuid": UUID(int=7),
        "paths": [Path("a/b"), PurePosixPath("/c"), PureWindowsPath("C:/d")],
        "addresses": [
            ipaddress.ip_address("192.0.2.1"),
            ipaddress.ip_network("2001:db8::/32"),
            ipaddress.ip_interface("192.0.2.1/24"),
        ],
        "collections": [deque([1, 2], 3), OrderedDict(b=1, a=2), Counter("abb"), defaultdict(list, a=[1])],
    }


def classes():
    return {
        "namedtuple": Span(1, 2),
        "typed_namedtuple": Point(3),
        "enum": Color.GREEN,
        "enums": [Color.CRIMSON, Level.HIGH, Size.SMALL, Planet.EARTH],
        "flags": [Access.READ, Access.READ | Access.RUN, Access(0), Bits(9)],
        "dataclass": Order(1, Point(1, 2.0), Color.RED),
        "generic_dataclass": Box(Span("a", Level.LOW)),
        "attrs": Account("ada", Decimal("3.50")),
        "struct": Event(1, Span(0, 9)),
        "registered": Template("Hello, $name"),
    }


def models():
    return {
        "model": User(name="ada", extra_field=(1, 2)),
        "subclass": Admin(name="bob", level=Level.HIGH, since=date(2020, 1, 1)),
        "generic": IntPage(items=[1, 2]),
        "nested_generic": UserPage(items=[User(name="eve")]),
        "bare_generic": Page(items=["a"]),
        "root": Names(["a", "b"]),
        "url": pydantic.HttpUrl("https://example.com/a"),
    }


def pickles():
    return {"pattern": re.compile(r"\w+"), "object": Opaque(7), "mixed": {"at": Point(1), "range": range(3)}}


def large():
    """Return values that are spilled to the blob store."""
    return {"text": "spill " * 200_000, "records": [Span(n % 7, "x" * 4000) for n in range(300)]}


def numpy():
    import numpy as np

    return {
        "array": np.arange(6, dtype="int16").reshape(2, 3),
        "blob": np.zeros(5000),
        "objects": np.array([Point(1), Color.RED, None], dtype=object),
        "masked": np.ma.masked_array([1, 2], [True, False]),
        "records": np.rec.array([(1, 2.0)], dtype=[("a", "i4"), ("b", "f8")]),
        "scalars": [np.float32(0.1), np.int8(3), np.True_, np.str_("a"), np.complex64(1j), np.dtype("<u2")],
        "times": [np.datetime64("2024-01-02"), np.timedelta64(3, "ms")],
    }


def pandas():
    import pandas as pd

    columns = {
        "float": [0.5, None],
        "string": ["a", None],
        "masked": pd.array([1, None], "Int64"),
        "category": pd.Categorical(["x", "y"]),
        "zoned": pd.date_range("2024-01-01", periods=2, tz="Europe/Berlin"),
        "period": pd.period_range("2024-01", periods=2, freq="M"),
        "interval": pd.interval_range(0, 2),
        "sparse": pd.arrays.SparseArray([0, 1]),
        "arrow": pd.array([1, 2], "int32[pyarrow]"),
        "object": [Color.RED, Span(1, 2)],
    }
    return {
        "frame": pd.DataFrame(columns),
        "series": pd.Series([1, 2], pd.MultiIndex.from_tuples([("a", 1), ("b", 2)]), name="n"),
        "index": pd.date_range("2024-01-01", periods=2),
        "array": pd.array([True, None]),
        "scalars": [pd.Timestamp("2024-01-02", tz="UTC"), pd.Timedelta(1, "ns"), pd.Period("2024-01"), pd.NaT, pd.NA],
        "others": [pd.Interval(0, 1), pd.Int64Dtype()],
    }


def polars():
    import polars as pl

    return {"frame": pl.DataFrame({"a": [1, None], "b": ["x", "y"]}), "series": pl.Series("s", [0.5])}


def pyarrow():
    import pyarrow as pa

    return {
        "table": pa.table({"a": [1, None]}),
        "batch": pa.record_batch({"b": ["x"]}),
        "arrays": [pa.array([1.5]), pa.chunked_array([[1], [2]]), pa.scalar(3)],
    }


FAMILIES = {
    build.__name__: build for build in (standard, classes, models, pickles, large, numpy, pandas, polars, pyarrow)
}


def fingerprint(value):
    """Return a digest of a value and of the types of its parts, which is the same in every process."""
    return hashlib.sha256(_describe(value).encode()).hexdigest()[:16]


def _describe(value):
    if isinstance(value, (set, frozenset)):
        content = sorted(map(_describe, value))
    elif type(value) in (list, tuple):
        content = list(map(_describe, value))
    elif type(value) is dict:
        content = list(map(_describe, value.items()))
    elif isinstance(value, (Order, Opaque, Template)):
        content = _describe(dict(sorted(vars(value).items())))
    elif hasattr(value, "to_csv"):
        content = [value.to_csv(), str(value.dtypes)]
    elif type(value).__module__.startswith("pyarrow"):
        content = str(value)
    else:
        content = repr(value)
    # From 0.4.0 on, a flow receives sets as subclasses with a stable order.
    name = type(value).__qualname__
    name = {"StableSet": "set", "StableFrozenSet": "frozenset"}.get(name, name)
    return f"{name}({content})"
