"""Annotations decide what `graft check` rejects, and how a typed argument is converted."""

import dataclasses
import numbers
import os
import socket
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from datetime import date
from typing import Annotated, Any, Literal, NamedTuple, NoReturn, SupportsInt, TypedDict

import msgspec
import numpy as np
import numpy.typing as npt
import pandas as pd
import polars as pl
import pydantic
import pytest

from graft import KeptFile, NodeResult, Secret
from graft.usercode.signatures import unpassable_class
from graft.usercode.typed_arguments import convert_typed
from graft.values import Decoder, encode

ARRAY, NAN, DAY = np.arange(2), float("nan"), date(2026, 1, 2)


class Base:
    pass


@dataclasses.dataclass
class Row(Base):
    x: float


class Fields(TypedDict):
    x: float


class Pair(NamedTuple):
    x: float
    day: date


class Cat(pydantic.BaseModel):
    x: float


class Dog(pydantic.BaseModel):
    x: float


def test_only_impossible_annotations_are_rejected():
    possible = [Any, object, None, NoReturn, Base, KeptFile, Secret, NodeResult, os.PathLike, Hashable, SupportsInt]
    possible += [numbers.Number, Iterable[int], Literal["a"], socket.socket | None, pydantic.BaseModel, Cat]
    possible += [npt.NDArray[np.int8], npt.ArrayLike, np.floating, pd.Series, pl.DataFrame, pydantic.HttpUrl]
    assert list(filter(unpassable_class, possible)) == []
    impossible = [dict[str, socket.socket], NodeResult[pl.LazyFrame], Iterator[int], Callable[[], int]]
    assert list(map(unpassable_class, impossible)) == ["socket", "LazyFrame", "Iterator", "Callable"]


@pytest.mark.parametrize(
    ("annotation", "sent", "received"),
    [
        (Cat | Dog, Dog(x=1), Dog(x=1)),
        (Row, Cat(x=1), Row(1.0)),
        (Cat | None, {"x": NAN}, Cat(x=NAN)),
        (Fields, {"x": NAN, "y": np.int8(1)}, {"x": NAN, "y": np.int8(1)}),
        (Pair, Pair(NAN, DAY), Pair(NAN, DAY)),
        (Mapping[int, float], {1: NAN}, {1: NAN}),
        (dict[int, date], {np.int64(1): DAY}, {1: DAY}),
        (dict[tuple[int, int], str], {(1, 2): "a"}, {(1, 2): "a"}),
        (Sequence[Row] | None, [Row(NAN)], [Row(NAN)]),
        (Sequence[Row], (Cat(x=1),), (Row(1.0),)),
        (tuple[Row, np.ndarray] | None, ({"x": 1}, ARRAY), (Row(1.0), ARRAY)),
        (list[pd.Timestamp], [pd.NaT], [pd.NaT]),
        (list | None, (ARRAY,), [ARRAY]),
        (Literal[1, 2], np.int64(2), 2),
        (np.int64, 2, np.int64(2)),
    ],
)
def test_conversions(annotation, sent, received):
    assert repr(convert_typed(annotation, encode(sent), Decoder(), None)) == repr(received)


@pytest.mark.parametrize(
    ("annotation", "sent"),
    [
        (pd.DataFrame, ARRAY),
        (dict, ARRAY),
        (int, NAN),
        (str, [NAN]),
        (list[str] | None, [NAN]),
        (Cat, {"y": NAN}),
        (np.int8, 300),
        (Annotated[float, msgspec.Meta(ge=0)], np.float64(-1)),
    ],
)
def test_mismatches(annotation, sent):
    with pytest.raises(ValueError, match=r"Expected|required"):
        convert_typed(annotation, encode(sent), Decoder(), None)
