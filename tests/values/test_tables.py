"""Previews and conversions of stored tables, compared with what their own libraries read."""

import base64
import csv
import dataclasses
import enum
import io
import json
import sys
from datetime import date, datetime
from decimal import Decimal

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from graft.plan.tags import TAG
from graft.values import encode
from graft.values.tables import outputs
from graft.values.tables.protocol import ConversionError, Job

pytestmark = pytest.mark.pure

N = 21
WORDS = [None if n % 5 == 2 else f'é,"{n}"\n' * (n % 7) for n in range(N)]


@pytest.fixture(autouse=True)
def small_windows(monkeypatch):
    """Make windows start inside the bytes of bitmaps, and reads end inside characters and numbers."""
    monkeypatch.setattr(outputs, "MAX_WINDOW_ROWS", 9)
    monkeypatch.setattr("graft.values.tables.sections.FIRST_JSON_BYTES", 3)


class Stored:
    def __init__(self, value):
        self.body, self.fetched = encode(value)[TAG], 0
        self.payload = base64.b64decode(self.body["data"])

    def fetch(self, offset, size):
        self.fetched += size
        return self.payload[offset : offset + size]

    def convert(self, output):
        outputs.convert(Job(self.body, output), self.fetch, file := io.BytesIO())
        return file.getvalue()

    def preview(self):
        return json.loads(self.convert("preview"))

    def json(self):
        return json.loads(self.convert("json"))

    def csv(self):
        return list(csv.reader(io.StringIO(self.convert("csv").decode(), newline="")))

    def parquet(self):
        return pq.read_table(pa.BufferReader(self.convert("parquet")))


def arrow_table():
    numbers = [None if n % 4 == 1 else n for n in range(N)]
    lists = [None if n is None else list(range(n % 3)) for n in numbers]
    columns = {
        "int": pa.array(numbers),
        "bool": pa.array([n and n % 3 == 0 for n in range(1, N + 1)]),
        "string": pa.array(WORDS),
        "large": pa.array(WORDS, pa.large_binary()),
        "view": pa.array(WORDS, pa.string_view()),
        "category": pa.array(WORDS).dictionary_encode(),
        "list": pa.array(lists),
        "pair": pa.array([[n, -n] for n in range(N)], pa.list_(pa.int8(), 2)),
        "struct": pa.array([{"a": word, "b": items} for word, items in zip(WORDS, lists, strict=True)]),
        "map": pa.array([[("k", n)] for n in numbers], pa.map_(pa.string(), pa.int64())),
        "decimal": pa.array([Decimal(n) / 4 for n in range(N)]),
        "time": pa.array(numbers, pa.timestamp("ms", "Europe/Paris")),
        "duration": pa.array(numbers, pa.duration("us")),
        "float": pa.array(numbers, pa.float32()),
        "uuid": pa.array([bytes([n] * 16) for n in range(N)], pa.uuid()),
        "null": pa.nulls(N),
    }
    return pa.table(columns)


@pytest.mark.parametrize("batch_rows", [N, 4])
def test_every_arrow_layout_survives_windows(batch_rows):
    table = pa.Table.from_batches(arrow_table().to_batches(batch_rows))
    stored = Stored(table)
    assert stored.parquet().to_pylist() == table.to_pylist()
    plain = ["int", "bool", "string", "view", "category", "list", "pair", "struct", "float", "null"]
    assert [{name: row[name] for name in plain} for row in stored.json()] == table.select(plain).to_pylist()
    row = dict(zip(table.column_names, stored.preview()["rows"][3], strict=True))
    assert (row["time"], row["decimal"], row["pair"]) == ("1970-01-01 01:00:00.003+0100", "0.75", "[3, -3]")
    assert (row["duration"], row["uuid"]) == ("0.000003s", "03030303-0303-0303-0303-030303030303")


def polars_frame():
    frame = pl.DataFrame({"n": range(N), "word": WORDS, "words": [[word] for word in WORDS]})
    return frame.with_columns(kind=pl.col("word").cast(pl.Categorical), day=date(2026, 1, 2)).sample(N, shuffle=True)


def test_a_shuffled_polars_frame():
    frame = polars_frame()
    assert Stored(frame).parquet().to_pylist() == frame.to_dicts()
    assert Stored(frame["word"]).json() == frame["word"].to_list()


def test_without_pyarrow_there_are_previews_and_csv(monkeypatch):
    frame = polars_frame()
    tables = [Stored(frame), Stored(pd.DataFrame({"a": pd.Series(WORDS, dtype=object)})), Stored(np.eye(2))]
    expected = [stored.csv() for stored in tables]
    monkeypatch.setattr(outputs, "find_spec", lambda name: name != "pyarrow")
    assert [stored.csv() for stored in tables] == expected
    assert [stored.preview()["formats"] for stored in tables] == [["csv"]] * 3
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(ConversionError, match="needs a recent version of pyarrow"):
        tables[2].convert("parquet")


def test_every_pandas_column_survives_windows():
    numbers = pd.Series([None if n % 4 == 1 else n for n in range(N)], dtype="Int64")
    times = pd.Series(pd.date_range("2026-01-01", periods=N, freq="h")).where(numbers.notna())
    native = {
        "masked": numbers,
        "float": numbers.astype("float32") / 10,
        "object": pd.Series(WORDS, dtype=object),
        "python": pd.Series(WORDS, dtype="string[python]"),
        "arrow": pd.Series(WORDS, dtype="string[pyarrow]"),
        "category": pd.Series(WORDS, dtype="category"),
        "grade": numbers.astype("category"),
        "time": times,
        "zoned": times.dt.tz_localize("Asia/Tokyo"),
        "duration": times - times[0],
        "late": pd.Series([None] * (N - 2) + [Decimal("1.5"), Decimal("100.25")]),
        "vector": pd.Series([np.arange(n % 3) for n in range(N)]),
    }
    others = {
        "bin": pd.cut(range(N), [-1, 5, 50]),
        "month": times.dt.to_period("M"),
        "few": pd.arrays.SparseArray([0] * N),
    }
    stored = Stored(pd.DataFrame(native | others))
    assert stored.parquet().select(list(native)).to_pylist() == pa.table(pd.DataFrame(native)).to_pylist()
    rows = stored.preview()["rows"]
    assert rows[1][:2] + rows[1][6:10] == [None] * 6
    assert rows[3][:2] == ["3", "0.3"]
    assert rows[3][7:10] == ["2026-01-01 03:00:00", "2026-01-01 03:00:00+09:00", "10800s"]
    assert rows[3][-3:] == ["(-1, 5]", "2026-01", "0"]
    assert [row["arrow"] for row in stored.json()] == WORDS


def test_objects_without_a_common_type_are_text_in_parquet():
    columns = {"a": [1] * N + ["x"], "b": [date(2026, 1, 1)] * N + [datetime.fromisoformat("2026-01-01 12:00")]}
    table = Stored(pd.DataFrame(columns | {"c": [{}] * (N + 1)})).parquet()
    assert table.to_pylist()[-2:] == [
        {"a": "1", "b": "2026-01-01", "c": "{}"},
        {"a": "x", "b": "2026-01-01 12:00:00", "c": "{}"},
    ]


def test_labels_become_columns():
    frame = pd.DataFrame({"k": np.arange(N) % 3, "day": pd.date_range("2026-01-01", periods=N), "n": range(N)})
    assert Stored(frame).csv()[0] == ["k", "day", "n"]
    assert Stored(frame[5:]).json()[-1]["index"] == N - 1
    assert Stored(frame.set_index(["k", "day"])).parquet().to_pylist() == frame.to_dict("records")
    assert Stored(frame.set_index("day").asfreq("D").n).parquet().to_pylist() == frame[["day", "n"]].to_dict("records")
    assert Stored(frame.groupby("k").agg({"n": ["min", "max"]})).csv()[:2] == [
        ["k", "n.min", "n.max"],
        ["0", "0", "18"],
    ]
    assert Stored(pd.DataFrame([[1, 2, 3]], columns=["a", "a", "a.1"])).json() == [{"a": 1, "a.2": 2, "a.1": 3}]


CUBE = np.arange(N * 6).reshape(N, 2, 3)
ARRAYS = {
    "vector": CUBE[:, 0, 0] / 2,
    "cube": CUBE,
    "fortran": np.asfortranarray(CUBE),
    "objects": CUBE.astype(object),
    "fortran objects": np.asfortranarray(CUBE.astype(object)),
    "masked": np.ma.masked_greater(CUBE, 100),
    "big-endian": CUBE.astype(">i4"),
    "strings": CUBE.astype(str),
    "empty": np.zeros((0, 3)),
}


@pytest.mark.parametrize("array", ARRAYS.values(), ids=ARRAYS)
def test_arrays(array, monkeypatch):
    stored, rows = Stored(array), array.reshape(len(array), array[:1].size or 3).tolist()
    assert stored.json() == array.tolist()
    assert [list(row.values()) for row in stored.parquet().to_pylist()] == rows
    monkeypatch.setattr(outputs, "PREVIEW_COLUMNS", 4)
    assert stored.preview()["rows"] == [[None if cell is None else str(cell) for cell in row[:4]] for row in rows]


def test_unusual_shapes():
    assert Stored(np.array(np.nan)).json() == ["NaN"]
    assert Stored(np.array([(1, [2, 3])], "i4, (2,)i4")).json() == [{"f0": 1, "f1": [2, 3]}]
    assert Stored(pd.DataFrame({"a": []})).parquet().column_names == ["a"]
    assert Stored(pd.DataFrame()).json() == []
    assert Stored(pa.array([None, 1])).csv() == [["value"], [""], ["1"]]
    wide = Stored(np.zeros((2, 30_000), "i1"))
    assert (wide.preview()["omitted_columns"], wide.preview()["formats"]) == (29_900, [])
    with pytest.raises(ConversionError, match="at most 20,000 columns"):
        wide.csv()


def test_formulas_stay_text_in_csv_and_numbers_stay_numbers():
    formulas = ["=1+1", "+A1", "-2+3", "@SUM(A1)", "\t1", "\r=1", " =1", "＝1"]
    harmless = ["-5", "+1.5e3", "a=b", ""]
    frame = pd.DataFrame({"=name": formulas + harmless, "n": -1.5}).set_index("=name", drop=False)
    header, *rows = Stored(frame).csv()
    assert header == ["'=name", "'=name", "n"]
    assert rows == [[text, text, "-1.5"] for text in [f"'{formula}" for formula in formulas] + harmless]
    assert Stored(frame).parquet()["=name"].to_pylist() == formulas + harmless


class Colour(enum.Enum):
    RED = "red"


@dataclasses.dataclass(frozen=True)
class Point:
    x: int


def test_the_classes_of_cells_are_not_loaded(monkeypatch):
    stored = Stored(pd.Series([Colour.RED, Point(1), {Point(2)}, "\u202e" + "x" * 300]))
    monkeypatch.setattr("graft.values.decoding.find_class", lambda *_: pytest.fail("a class was loaded"))
    assert stored.preview()["rows"] == [["red"], ['{"x": 1}'], ['[{"x": 2}]'], ["\\u202e" + "x" * 199 + "…"]]


@pytest.mark.parametrize("make", [pd.DataFrame, pl.DataFrame, pa.table, lambda data: pd.DataFrame(data, dtype=object)])
def test_a_preview_reads_little_of_a_large_frame(make):
    stored = Stored(make({"n": np.arange(50_000), "text": ["some text that is not inlined"] * 50_000}))
    assert stored.preview()["rows"][49] == ["49", "some text that is not inlined"]
    assert stored.fetched < 100_000 < len(stored.payload) / 10


def test_a_preview_stops_at_its_budget(monkeypatch):
    monkeypatch.setattr(outputs, "PREVIEW_READ_BYTES", 5000)
    preview = Stored(pd.Series(range(1000), dtype="int64").astype("category")).preview()
    assert (preview["rows"], preview["formats"]) == ([], ["csv", "parquet"])
    assert "too large" in preview["note"]


@pytest.mark.parametrize("value", [np.arange(9), pa.array(range(9)), pd.Series(["a"] * 9, dtype=object)])
def test_missing_rows_are_an_error(value):
    stored = Stored(value)
    stored.body["length"] += 1
    with pytest.raises(ConversionError, match="cannot be converted"):
        stored.csv()
