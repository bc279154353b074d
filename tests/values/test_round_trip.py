"""Every supported value arrives equal, writable and with its type. Anything else is rejected."""

import dataclasses
import enum
import io
import subprocess
import sys
from collections import Counter, defaultdict, namedtuple
from datetime import date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Generic, TypeVar
from zoneinfo import ZoneInfo

import msgspec
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.extra import numpy as arrays
from polars.testing import assert_frame_equal as assert_polars_equal

from graft.plan.tags import TAG, escape, exported, make_tag
from graft.values import CodecError, Encoder, decode, encode, needs_tags
from graft.worker.logs.redaction import Redactor

T = TypeVar("T")
NAN = float("nan")
BERLIN = ZoneInfo("Europe/Berlin")
Point = namedtuple("Point", "x y")


class Color(enum.Enum):
    RED = "red"


@dataclasses.dataclass
class Box:
    content: object


class Item(pydantic.BaseModel):
    cents: int = pydantic.Field(alias="Cents")
    note: str = pydantic.Field("", exclude=True)
    _seen: int = 0

    @pydantic.field_validator("cents")
    @classmethod
    def add_fee(cls, cents):
        return cents + 1


class Link(Item, extra="allow"):
    url: pydantic.HttpUrl
    at: datetime

    @pydantic.computed_field
    @property
    def euros(self) -> float:
        return self.cents / 100


class Page(pydantic.BaseModel, Generic[T]):  # noqa: UP046 - users write both forms
    items: list[T]


class MemoryPayloads(list):
    create = io.BytesIO

    def commit(self, file):
        self.append(file.getvalue())
        return len(self) - 1

    def open(self, reference):
        return io.BytesIO(self[reference])


def passed(value, **options):
    store = MemoryPayloads()
    return decode(msgspec.json.decode(msgspec.json.encode(encode(value, store, **options))), store, **options)


def assert_same(got, sent):
    assert type(got) is type(sent)
    if isinstance(sent, pd.DataFrame):
        pd.testing.assert_frame_equal(got, sent, check_exact=True, check_index_type=True, check_column_type=True)
        assert got.attrs == sent.attrs
    elif isinstance(sent, pd.Series):
        pd.testing.assert_series_equal(got, sent, check_exact=True, check_index_type=True)
    elif isinstance(sent, np.ndarray):
        assert (got.dtype, got.shape, got.flags.writeable) == (sent.dtype, sent.shape, True)
        assert sent.dtype.hasobject or got.tobytes() == sent.tobytes()
    assert repr(got) == repr(sent)


DAYS = pd.date_range("2026-03-28", periods=3, tz=BERLIN)
COLUMNS = [
    *(pd.Series([1, 0, 2], dtype=dtype) for dtype in ("int8", "uint64", "bool", "complex128", "m8[ms]", "M8[s]")),
    *(pd.Series([1, None, 0], dtype=dtype) for dtype in ("f4", "Int64", "Float32", "boolean", "int64[pyarrow]", "O")),
    *(pd.Series(["a", None, "é"], dtype=dtype) for dtype in ("str", "string[python]", "string[pyarrow]", "O")),
    pd.Series([NAN, None, pd.NA], dtype=object),
    pd.Series([Decimal("1.10"), date(2026, 1, 1), b"\xff"]),
    pd.Series(list(DAYS), dtype=object),
    pd.Series(pd.Categorical(["b", None, "a"], ["z", "b", "a"], ordered=True)),
    pd.Series(pd.cut([1, 5, 9], 2)),
    pd.Series(DAYS).shift(),
    pd.Series(pd.period_range("2026-01", periods=3, freq="M")),
    pd.Series(pd.interval_range(0, 3)),
]
INDEXES = [
    *(pd.Index(column, dtype=column.dtype, name=("n", 1)) for column in COLUMNS),
    DAYS,
    pd.RangeIndex(9, 0, -3),
    pd.Index(["a", "a", 1]),
    pd.MultiIndex.from_arrays([["a", None, "a"], DAYS], names=["k", None]),
]


@settings(max_examples=80, deadline=None)
@given(st.randoms(use_true_random=True))
def test_frames(rng):
    frame = pd.concat(rng.sample(COLUMNS, 3), axis=1)
    frame.index, frame.columns = rng.choice(INDEXES), rng.choice(INDEXES)
    frame.attrs["day"] = date(2026, 1, 1)
    parts = (slice(None), slice(None), slice(0), slice(None, None, -2))
    frame = frame.iloc[rng.choice(parts), rng.choice(parts)]
    assert_same(passed(frame), frame)


def test_every_column_is_writable():
    for column in COLUMNS:
        series, frame = passed((column, column.to_frame()))
        assert_same(series, column)
        series.iloc[0] = frame.iloc[0, 0] = column.iloc[2]


@settings(max_examples=100, deadline=None)
@given(arrays.arrays(arrays.scalar_dtypes() | arrays.array_dtypes(), arrays.array_shapes(min_dims=0, min_side=0)))
def test_arrays_and_their_scalars(array):
    for value in (array, array.T, array.ravel()[::2], *array.ravel()[:1]):
        got = passed(value)
        if isinstance(value, np.ndarray):
            assert (got.dtype, got.shape, got.flags.writeable) == (value.dtype, value.shape, True)
            assert got.tobytes() == value.tobytes()
        else:
            assert (type(got), got.dtype) == (type(value), value.dtype)
            assert got.tobytes() == value.tobytes() or (np.isnan(got) and np.isnan(value))


KEYS = st.one_of(
    st.sampled_from([None, True, TAG, Color.RED, Path("a/b"), pd.NaT, DAYS[2], pd.Timedelta(1), np.str_("a")]),
    *(st.integers(), st.text(), st.floats(), st.binary(), st.decimals(allow_nan=False), st.uuids(), st.timedeltas()),
    *(st.dates(), st.times(), st.datetimes(timezones=st.sampled_from([None, BERLIN]))),
)
VALUES = st.recursive(
    KEYS,
    lambda parts: st.one_of(
        st.lists(parts),
        st.tuples(parts),
        st.dictionaries(KEYS, parts),
        st.builds(Box, parts),
        st.sets(KEYS, max_size=1),
    ),
    max_leaves=8,
)


@pytest.mark.release
@settings(max_examples=150, deadline=None)
@given(VALUES)
def test_everything_next_to_an_array_keeps_its_type(value):
    assert_same(passed(Point(np.arange(2), value)).y, value)


def test_other_values():
    for value in (
        *INDEXES,
        pd.Series([[1], {"a": (1,)}, np.arange(2)]),
        pd.Series([0, 0, 2], dtype="Sparse[int]"),
        pd.DataFrame(np.eye(120)),
        pd.Categorical(["a"]),
        np.ma.masked_equal([1, 2], 2),
        np.array([["a", None]], dtype=object),
        np.array(["a"], dtype="T"),
        {(1, 2): Counter("aab"), np.int64(3): defaultdict(list, a=[1j]), pd.Period("2026Q1"): pd.Interval(0, 1)},
        pl.Series("a", [1, None]),
    ):
        assert_same(passed(value), value)
    frame = pl.DataFrame(
        {"a": [[1], None], "b": list(DAYS[:2]), "c": pl.Series(["x", None], dtype=pl.Enum(["y", "x"]))}
    )
    assert_polars_equal(passed(frame), frame)
    table = pa.table({"a": pa.array(["x", None] * 900).dictionary_encode()}, metadata={"k": "v"})
    for value in (table, table[:0], table.to_batches()[0], table["a"], pa.array([], pa.int8()), pa.scalar(1)):
        assert passed(value).equals(value)


def test_models_are_not_validated_again():
    link = Link(Cents=1, note="n", url="https://example.com/a", at="2026-01-01T00:00:00+02:00", more=(1,))
    link._seen = 3
    for model in (link, Page[Item](items=[link, Item(Cents=5)]), pydantic.RootModel[set[int]]({1})):
        got = passed(model)
        assert (got, type(got), got.model_fields_set) == (model, type(model), model.model_fields_set)
    assert exported(encode(link)) == link.model_dump(mode="json")


def test_json_forms_do_not_depend_on_the_numbers_next_to_them():
    for number in (1.5, NAN, np.float32(2)):
        got = passed(Box({1: (date(2026, 1, 2), timedelta(minutes=1), Decimal(1), number)}))
        assert_same(got, {"content": {"1": ["2026-01-02", 60.0, "1", number]}})


def test_nan_is_found_at_the_end_of_a_large_result():
    assert needs_tags([*([None] for _ in range(110_000)), [NAN]])


@pytest.mark.parametrize(
    ("value", "path"),
    [
        ({"a": [object()]}, ".a[0]"),
        (pd.DataFrame({"a": [1, object()]}), "['a'][1]"),
        (type("Frame", (pd.DataFrame,), {})(), ""),
        (pl.Series([object()]), ""),
        (Page(items=[pydantic.SecretStr("hunter22")]), ".items[0]"),
    ],
)
def test_unsupported_values_are_located(value, path):
    with pytest.raises(CodecError) as caught:
        encode(value)
    assert caught.value.path == path


def test_pickle_is_opt_in_and_data_stays_data():
    assert passed([range(3)], pickle=True) == [range(3)]
    stored = encode(range(3), pickle=True)
    with pytest.raises(CodecError, match="enables `pickle`"):
        decode(stored)
    assert decode(escape(stored), pickle=True) == passed(stored, pickle=True) == exported(escape(stored)) == stored
    with pytest.raises(CodecError, match="no such codec"):
        decode(make_tag("newer"))


def test_secrets_are_redacted_from_views_and_rejected_in_payloads():
    data = Redactor(["graft", "value"]).json(msgspec.json.encode(encode(Page(items=["a graft"]))))
    assert decode(msgspec.json.decode(data)) == Page(items=["a ***"])
    for frame in (pd.DataFrame({"a": ["hunter22"]}), pl.DataFrame({"a": ["hunter22"]})):
        with pytest.raises(CodecError, match="contains a secret"):
            Encoder(None, secrets=[b"hunter22"]).encode(frame)


def test_pandas_works_without_pyarrow():
    script = f"""
import sys
sys.modules["pyarrow"] = None
import pandas as pd
from graft.values import decode, encode
frame = pd.DataFrame({{"a": ["x", None], "b": [1, 2]}})
pd.testing.assert_frame_equal(decode(encode(frame)), frame)
decode({encode(pa.array([1]))})
"""
    assert "install `pyarrow`" in subprocess.run([sys.executable, "-c", script], capture_output=True, text=True).stderr
