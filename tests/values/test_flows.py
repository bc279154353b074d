"""Typed values in whole runs."""

import json
import os
import subprocess
from functools import partial

import numpy as np
import pandas as pd
import pytest
import trio

from graft.plan.tags import TAG
from graft.testing import play
from graft.values import encode
from tests.support.forking import graft_command
from tests.support.http_server import answer, open_server

TASKS = """
import dataclasses, datetime, decimal, os, pathlib, sqlite3, typing
import numpy as np, numpy.typing as npt, pandas as pd, pydantic
import graft
from graft import NodeResult, flow, task

class Order(pydantic.BaseModel):
    price: decimal.Decimal = pydantic.Field(alias="Price")

class Rush(Order):
    hours: int

@dataclasses.dataclass
class Split:
    rows: pd.DataFrame
    day: datetime.date

@dataclasses.dataclass
class Score:
    mean: float
    count: int
    at: pd.Timestamp

class Model:
    def __init__(self, text): self.text = text

class Coded(Model): pass

graft.register_codec(Coded, write=lambda v, f: f.write(v.text.encode()), read=lambda f: Coded(f.read().decode()))
FRAME = pd.DataFrame({"a": np.arange(5000)})

@task
def split() -> Split: return Split(FRAME, datetime.date(2026, 1, 2))
@task
def pair() -> tuple[pd.DataFrame, np.ndarray]: return FRAME, np.arange(3)
@task
def order() -> Order: return Rush(Price="9.5", hours=2)
@task
def score() -> Score: return Score(np.float64("nan"), np.int64(0), pd.Timestamp("2026-01-01"))
@task(pickle=True)
def fit() -> list[Model]: return [Model("a"), Coded("b")]
@task
def connect() -> sqlite3.Connection: ...
@task
def loose(split, order, models):
    assert split.rows.equals(FRAME) and split.day.day == 2 and order == Rush(Price="9.5", hours=2)
    return [model.text for model in models]
@task(executor="process")
def strict(split: Split | None, orders: list[Order], score: Score, array: npt.NDArray[np.int64], table: dict,
           frames: dict[str, pd.DataFrame] | None, count: int | None, at: pd.Timestamp, like: npt.ArrayLike):
    assert split.rows.equals(frames["a"]) and list(map(type, orders)) == [Rush, Order, Order] and array.sum() == 3
    assert np.isnan(score.mean) and type(score.count) is type(count) is int and score.at == at and table["hours"] == 2
    return True

@flow
def main():
    s, o, m = split(), order(), score()
    rows, array = pair()
    orders = [o, {"price": "1"}, Order(Price=2)]
    return {
        "loose": loose(s, o, fit()),
        "strict": strict(s, orders, m, array, o, {"a": rows}, m.count, "2026-01-01", array),
        "facts": [o.price * 2, o.price > 10, m.mean > 0.5, graft.fn.len(rows), s.day.year],
        "shown": [rows, o, m],
    }

@flow
def unpassable(): connect()

def chunks(): return (FRAME[:2000], FRAME[2000:])
def total(ctx, rows):
    assert ctx.item.equals(rows)
    return NodeResult(rows.a.sum(), state={"sum": rows.a.sum(), "parts": rows})
def grow(rows): return {"rows": rows + 1, "done": rows.a.min() >= 2}
def describe(values): return [type(value).__name__ for value in values]
def undo(rows): pathlib.Path(__file__).with_name("undone").write_text(str(rows[1].a.min()))
def leak(key): return pd.DataFrame({"a": [key.reveal()]})
"""
FLOW = """
graft = 1
[params]
url = { type = "string" }
input = { type = "any" }
fail = { type = "bool", default = false }
[secrets]
key = { env = "KEY" }
[state]
sum = { type = "int", reduce = "add" }
parts = { type = "list[any]", reduce = "append" }
[nodes.chunks]
python = "tasks:chunks"
undo = { python = "tasks:undo", with = { rows = "${ chunks.out }" } }
[nodes.total]
python = "tasks:total"
for_each = "${ chunks.out }"
with = { rows = "${ item }" }
returns = "int"
[nodes.grow]
python = "tasks:grow"
with = { rows = "${ default(grow.out.rows, chunks.out[0]) }" }
repeat = { until = "grow.out.done", max = 5 }
[nodes.fit]
python = "tasks:fit"
pickle = true
cache = "1h"
[nodes.post]
http.url = "${ params.url }"
http.method = "POST"
http.json = { totals = "${ total.out }", data = "${ params.input }" }
output = "json"
[nodes.types]
python = "tasks:describe"
with = { values = "${ [post.out, params.input, state.parts[0], total.out[0], fit.out[0]] }" }
[nodes.echo]
exec = ["echo", "${ chunks.out[0] }"]
on_failure = "continue"
[nodes.leak]
python = "tasks:leak"
with = { key = "${ secrets.key }" }
on_failure = "continue"
[nodes.stop]
needs = ["types"]
when = "params.fail"
fail = "stop"
[outputs]
facts = "${ [state.sum, grow.attempts, types.out, post.out] }"
errors = "${ [echo.error, leak.error] }"
"""


@pytest.fixture
def graft(tmp_path):
    (tmp_path / "tasks.py").write_text(TASKS)
    (tmp_path / "flow.toml").write_text(FLOW)

    def run(*args, code=0):
        variables = os.environ | {"GRAFT_DATA": str(tmp_path / "data"), "KEY": "hunter22", "NO_PROXY": "127.0.0.1"}
        command = [*graft_command(), *args]
        done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr if code else done.stdout

    return run


@pytest.mark.release
def test_python_flow(graft):
    assert json.loads(graft("run", "tasks.py:main", "--id", "a")) == {
        "loose": ["a", "b"],
        "strict": True,
        "facts": ["19.0", False, False, 5000, 2026],
        "shown": [
            "<pandas.DataFrame: 5,000 rows, 1 column>",
            {"price": "9.5", "hours": 2},
            {"mean": "NaN", "count": 0, "at": "2026-01-01T00:00:00"},
        ],
    }
    for args in (("--json",), ("split", "--json"), ("loose",)):
        shown = graft("show", "a", *args)
        assert "5,000 rows" in shown
        assert TAG not in shown


@pytest.mark.release
async def test_maps_loops_state_undo_and_requests(graft, tmp_path):
    data = encode(range(3), pickle=True)
    async with open_server() as server:
        server.answers["/"] = answer(body=json.dumps(data).encode())
        run = partial(graft, "run", "flow.toml", "--url", f"{server.url}/", "--input", json.dumps(data))
        outputs = json.loads(await trio.to_thread.run_sync(run))
        await trio.to_thread.run_sync(partial(run, "--fail", code=1))
    assert outputs["facts"] == [12497500, 3, ["dict", "dict", "DataFrame", "int64", "Model"], data]
    assert "only a Python task can read <pandas.DataFrame: 2,000 rows" in outputs["errors"][0]["title"]
    assert "contains a secret" in outputs["errors"][1]["title"]
    assert json.loads(server.received[0].body) == {"totals": [1999000, 10498500], "data": data}
    assert (tmp_path / "undone").read_text() == "2000"
    graft("replay")


@pytest.mark.release
def test_check_and_mocks(graft, tmp_path):
    assert "GR309" in graft("check", "tasks.py:unpassable", code=2)
    assert "GR303" not in graft("check", "tasks.py:main", "--json")
    mocks = {"pair": {"returns": (pd.DataFrame({"a": range(7)}), np.arange(3))}}
    steps = play(f"{tmp_path}/tasks.py:main", mock=mocks)
    assert (steps.status, steps.outputs["facts"][3]) == ("succeeded", 7)
