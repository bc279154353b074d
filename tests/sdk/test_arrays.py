"""Arrays, series and indexes as map items and params, compared with plain Python."""

import numpy as np
import pandas as pd
import polars as pl
import pytest

import graft
from graft import flow, shell, task
from graft.plan.tags import MAX_ARRAY_ITEMS, TAG
from graft.values import Encoder

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    yield tmp_path_factory.mktemp("data")
    graft.shutdown()


def arrays():
    frame = pd.DataFrame({"city": ["a", None], "x": [0.1, np.nan], "day": pd.to_datetime(["2026-01-01", None])})
    return {
        "unique": frame["city"].unique(),
        "labels": frame.columns,
        "days": frame["day"],
        "numbers": frame["x"].to_numpy(),
        "dtypes": frame.astype({"x": "category"}).dtypes,
        "matrix": np.eye(2),
        "empty": np.arange(0),
        "polars": pl.Series([1, None]),
    }


@task
def show(value):
    return repr(value)


@task
def count(stop: int) -> np.ndarray:
    return np.arange(stop)


def test_map_over_results_and_literals(data):
    expected = {name: list(map(repr, array)) for name, array in arrays().items()}

    @flow
    def mapped():
        made = task(arrays)()
        return {name: show.map(made[name]) for name in expected} | {"literal": show.map(np.linspace(0, 1, 2))}

    assert graft.run(mapped, data=data) == expected | {"literal": ["0.0", "1.0"]}


def test_map_over_params(data):
    @flow
    def mapped(rates: list[float], sizes: np.ndarray):
        return [show.map(rates), show.map(sizes)]

    params = {"rates": np.linspace(0, 1, 2), "sizes": np.arange(1)}
    assert graft.run(mapped, params, data=data) == [["0.0", "1.0"], [repr(np.int64(0))]]


def test_records_keep_their_timestamps_without_a_nan(data):
    @flow
    def mapped(rows: list[dict]):
        return show.map(rows)

    rows = [{"day": pd.Timestamp("2026-01-01")}, {"day": pd.NaT}]
    assert graft.run(mapped, {"rows": rows}, data=data) == list(map(repr, rows))


@pytest.mark.release
def test_commands_read_the_items_up_to_a_limit(data):
    @flow
    def echoed(stop: int):
        return shell("echo $N", env={"N": graft.expression("item + 1")}, for_each=count(stop))

    assert graft.run(echoed, {"stop": 2}, data=data) == ["1", "2"]
    with pytest.raises(graft.RunFailed, match="up to 10,000 items"):
        graft.run(echoed, {"stop": MAX_ARRAY_ITEMS + 1}, data=data)


@pytest.mark.release
def test_only_mapped_arrays_list_their_items():
    encoder = Encoder(None)
    stored = encoder.list_items(encoder.encode([np.arange(2), np.arange(2)]), [(-1,)])
    assert ["items" in tag[TAG] for tag in stored] == [False, True]


@pytest.mark.release
def test_long_output_is_returned_whole_but_printed_in_part(data, capsys):
    @flow
    def numbers():
        return shell("seq 6000")

    assert len(graft.run(numbers, data=data).split()) == 6000
    *_, last, notice = capsys.readouterr().err.splitlines()
    assert last == "[shell] 5000"
    assert "graft logs" in notice
