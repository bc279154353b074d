"""Loop-carried values, tuple unpacking, dates and slow imports, through the compiler and real runs."""

import json
import re
from textwrap import dedent, indent

import pytest

from graft.errors import InvalidFlow
from tests.support.matrices import release_except
from tests.support.python_flows import compile_python

HEAD = """
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import NamedTuple
from zoneinfo import ZoneInfo
from graft import NodeResult, flow, fn, index, item, scope, task, template, value

BERLIN = ZoneInfo("Europe/Berlin")
class Line(NamedTuple):
    price: Decimal
    size: tuple[int, float]
@task
def half(n: int) -> int: return n // 2
@task
def line(n: int = 0) -> Line: return Line(Decimal("9.50"), (4, 0.5))
@task
def found() -> NodeResult[tuple[int, str | None]]: return NodeResult((8, None))
@task
def lists() -> tuple[list[int], list[float]]: return [2], [0.5]
@task
def noon() -> datetime: return datetime(2026, 3, 28, 12, tzinfo=BERLIN)
@task
def pair(n: int) -> tuple[int, int]: return tuple(range(n))
@task
def night(minute: int, fold: int) -> datetime: return datetime(2026, 10, 25, 2, minute, fold=fold, tzinfo=BERLIN)
@flow
def both(n: int): return half(n), n
@flow
def main(day: date = date(2026, 3, 1), at: datetime = datetime(2026, 3, 28, 11, tzinfo=UTC)):
"""


@pytest.fixture
def flow_of(write):
    def write_flow(body):
        write("natural.py", HEAD + indent(dedent(body), "    "))
        return "natural.py:main"

    return write_flow


def result_of(result):
    assert result.code == 0, result.err
    assert "warning" not in result.err
    return json.loads(result.out)["result"]


def test_carried_values_behave_like_variables(graft, flow_of, write):
    target = flow_of("""
        start = {"a": 0, "b": 1, "cursor": "first", "seen": [], "sum": 0, "day": day, "n": 64, "text": "x" * 20000}
        with scope("turn", carry=start) as turn:
            turn.a, turn.b = turn.b, turn.a + turn.b
            turn.seen += [turn.cursor]
            turn.cursor = None
            turn.sum += line().price
            turn.day -= timedelta(days=1)
            turn.n = fn.default(half(turn.n).when(index == 1), turn.n)
        turn.repeat(until=index == 2, max=3)
        results = [turn.b, turn.seen, turn.sum, turn.day.day, turn["n"], fn.len(turn.text)]

        with scope("converge", carry={"n": 8}) as turn:
            before = turn.n
            turn.n = half(turn.n, cache="1h")
        turn.repeat(until=before == turn.n, max=9)

        with scope("outer", carry={"all": []}) as outer:
            with scope("inner", carry={"k": index}) as inner:
                inner.k += 10
            inner.repeat(until=inner.k >= 20, max=2)
            outer.all += [inner.k]
        outer.repeat(until=index == 1, max=2)

        with scope("each", for_each=[1, 3], carry={"n": item}) as each:
            each.n *= 2
        each.repeat(until=each.n > 4, max=9)
        return [*results, turn.n, outer.all, each.column("n")]
    """)
    expected = [3, ["first", None, None], "28.50", 26, 32, 20000, 0, [20, 21], [8, 6]]
    assert result_of(graft("run", target)) == expected
    write("exported.toml", graft("export", target).out)
    assert "the plans are the same" in graft("diff", target, "exported.toml").err


@pytest.mark.release
def test_unpacked_items_keep_their_types(graft, flow_of):
    target = flow_of("""
        price, (width, height) = line()
        n, *rest = found()
        small, large = both(n)
        ints, _ = lists()
        return [price * 2, half(width), height, rest, small + large, half.map(ints)]
    """)
    assert result_of(graft("run", target)) == ["19.00", 2, 0.5, [None], 12, [1]]
    simulated = graft("sim", target, "--seeds", "2")
    assert simulated.code == 0, simulated.err


@pytest.mark.release
def test_map_items_and_skipped_results_are_unpacked(graft, flow_of):
    target = flow_of("""
        with scope("lines", for_each=line.map([1, 2])) as lines:
            price, (width, _) = item
            value(price * width, name="total")
        with scope("pairs", for_each=[(8, "a"), (6, "b")]) as pairs:
            n, _ = item
            half.map([10], n=n + item, name="nested")
        first, _ = pair(2)
        skipped, _ = pair(2).when(first > 0)
        return [lines.column("total"), pairs.column("nested"), fn.default(skipped, -1)]
    """)
    assert result_of(graft("run", target)) == [["38.00", "38.00"], [[9], [8]], -1]
    simulated = graft("sim", target, "--seeds", "4")
    assert simulated.code == 0, simulated.out + simulated.err


FOLD = "a = value(datetime(2026, 10, 25, 0, 30, tzinfo=UTC))\nb = (a + timedelta(hours=1)).astimezone(BERLIN)\n"
FAILURES = {
    "a, b = pair(3)\nreturn b": "expected 2 values to unpack, got 3",
    "a, b = pair(1)\nreturn a": "expected 2 values to unpack, got 1",
    "return night(40, 0) < night(10, 1)": "skips or repeats",
    "return night(10, 0) == night(10, 1)": "skips or repeats",
    "return fn.max(night.map([0, 1], 10, item))": "skips or repeats",
    FOLD + "return night(30, 0) == b": "skips or repeats",
    FOLD + "return a.astimezone(BERLIN) == b": "compare them in UTC",
    FOLD + "return fn.sorted([b, a.astimezone(BERLIN)])": "compare them in UTC",
}


@pytest.mark.parametrize(("body", "message"), release_except(FAILURES.items(), in_ci={0, 2, 6}))
def test_results_that_would_differ_from_python_fail(graft, flow_of, body, message):
    result = graft("run", flow_of(body))
    assert result.code == 1
    assert message in " ".join(result.err.split())


def test_unambiguous_comparisons_in_a_repeated_hour_succeed(graft, flow_of):
    body = FOLD + "return [night(10, 1) > at, night(10, 0) < night(20, 0), a < b, at.astimezone(BERLIN) < b]"
    assert result_of(graft("run", flow_of(body))) == [True] * 4


LOOP = 'with scope("s", carry={"n": 1}) as s:\n    %s\ns.repeat(until=index == 1, max=2)'
MISTAKES = {
    LOOP % "s.m = 1": "does not carry `m`",
    LOOP % "s.n = half(s.n).when(index == 0)": "may be absent",
    LOOP % "with scope('t'): s.n += 1": "only directly",
    LOOP % "s.n.append(1)": "build a new list",
    "n = 8\n" + LOOP % "n = half(n)": 'carry={"n"',
    "while half(1) > 0: pass": "carry=",
    'with scope("s", carry={"n": 1}) as s: s.n += 1': "does not repeat",
    'scope("s", carry={"when": 1})': "cannot be named",
    "value([*half.map([1]), 2])": "join lists with `+`",
    "with scope('s', for_each=[(1, 2)]): night.map([(3, 0)], *item)": "pass arguments by index",
    "import pydantic\npydantic.create_model('M', n=int)(n=day)": "create the model in a `@task`",
    "a, b, c = line()": "expected 3, got 2",
    "a, b = line.map([1, 2, 3])": "unknown length",
    "value(at.astimezone(BERLIN) + timedelta(1))": "named time zone",
    "value(at.astimezone(BERLIN).replace(hour=0))": "named time zone",
    "value(at.astimezone())": "requires a `ZoneInfo`",
    "value(fn.astimezone(at, 'Berlin'))": "unknown time zone",
    "value(at.strftime('%Z'))": "`%Z` is not supported",
    "value(day.hour)": "cannot read `.hour`",
    "value(day.timestamp())": "no UTC offset",
    "value(half(1).weekday())": "cannot apply `weekday` to int",
    "value(fn.duration('1 month'))": "not a duration",
    "value(day - timedelta(days=half(2)))": "* n",
}


@pytest.mark.parametrize(("body", "message"), MISTAKES.items())
def test_mistakes_do_not_compile(graft, flow_of, body, message):
    with pytest.raises(InvalidFlow, match=re.escape(message)):
        compile_python(flow_of(body))


def test_replacing_parts_of_a_result_in_a_named_zone_fails(graft, flow_of):
    result = graft("run", flow_of("return noon().replace(day=30)"))
    assert result.code == 1
    assert "output_schema" in result.err


def test_dates_in_a_flow_file(graft, write):
    cases = {
        "params.day - duration('1d')": "2026-02-28",
        "params.day + 2 * duration('1w')": "2026-03-15",
        "(params.day - date(text.out)).days": 28,
        "params.day - date(text.out) > duration('3w')": True,
        "f'{params.at:%Y/%m/%d %H:%M}'": "2026/03/28 11:00",
        "date_replace(params.day - duration('1d'), day=1)": "2026-02-01",
        "astimezone(params.at, 'Europe/Berlin').hour": 12,
        "astimezone(params.at + duration('1d'), 'Europe/Berlin')": "2026-03-29T13:00:00+02:00",
        "now_of_run() - duration('1h') < run.started_at": True,
    }
    flow = """
        graft = 1
        params.day = { type = "date", default = 2026-03-01 }
        params.at = { type = "datetime", default = 2026-03-28T11:00:00Z }
        schedules = [{ cron = "@daily", params = { day = "${ schedule.date - duration('1d') }" } }]
        nodes.text.run = "echo 2026-02-01"
        outputs.result = """
    write("dates.toml", dedent(flow) + json.dumps([f"${{ {text} }}" for text in cases]))
    assert result_of(graft("run", "dates.toml")) == list(cases.values())
    simulated = graft("sim", "dates.toml", "--seeds", "3")
    assert simulated.code == 0, simulated.out + simulated.err


def test_imports_have_a_separate_time_limit(graft, write, monkeypatch, build_clock):
    monkeypatch.setattr("graft_dsl.python.builder.SAMPLE_SECONDS", 0)  # no timer: `work` triggers the only sample
    work = f"import signal; {build_clock}; clock.now += 100; signal.raise_signal(signal.SIGALRM)"
    flow = "from graft import flow, value\n@flow\ndef slow():\n    {}\n    value(1)"
    write("heavy.py", work)
    write("slow.py", flow.format("import heavy"))
    write("busy.py", flow.format(work))
    monkeypatch.delenv("GRAFT_IMPORT_SECONDS")
    assert graft("check", "slow.py").code == 0
    assert "building the flow took more than 5 s" in graft("check", "busy.py").err
    monkeypatch.setenv("GRAFT_IMPORT_SECONDS", "90")
    assert "importing the flow's modules took more than 90 s" in graft("check", "slow.py").err


@pytest.mark.release
def test_flows_build_without_fork(graft, flow_of, monkeypatch):
    monkeypatch.setattr("graft.usercode.forked_resolver.LINUX", False)
    monkeypatch.delattr("os.fork")
    assert graft("check", flow_of("half(2)")).code == 0


FRAMES = """
import pandas as pd
from graft import flow, index, scope, task

@task
def load() -> pd.DataFrame: return pd.DataFrame({"x": range(400_000)})
@task
def split(rows: pd.DataFrame) -> tuple[pd.DataFrame, pd.DataFrame]: return rows[::2], rows[1::2]
@task
def talk() -> str: return "x" * 700_000
@task
def sizes(a: pd.DataFrame, b: pd.DataFrame, log: list[str]) -> list[int]:
    return [len(a), int(b.x.iloc[0]), len("".join(log))]
@flow
def main():
    with scope("turn", carry={"rows": load(), "log": []}) as turn:
        turn.rows, odd = split(turn.rows)
        turn.log += [talk()]
    turn.repeat(until=index == 2, max=3)
    return sizes(turn.rows, odd, turn.log)
"""


@pytest.mark.release
def test_frames_and_long_histories_are_unpacked_and_carried(graft, write):
    write("frames.py", FRAMES)
    assert result_of(graft("run", "frames.py")) == [50_000, 4, 2_100_000]
