"""Expressions over typed values agree with Python, or fail."""

from datetime import date

import numpy as np
import pandas as pd
import pydantic
import pytest

from graft.errors import ExpressionError
from graft.expressions import evaluate
from graft.plan.tags import TAG, make_tag
from graft.values import decode, encode
from tests.support.servers import plan_of


class Order(pydantic.BaseModel):
    cents: int
    days: tuple[date, ...] = ()


VALUES = {
    "x": np.float64(0.75),
    "tenth": np.float32(0.1),
    "zero": np.int64(0),
    "no": np.False_,
    "nan": float("nan"),
    "inf": np.float64("inf"),
    "at": pd.Timestamp("2026-01-01", tz="Asia/Tokyo"),
    "later": pd.Timestamp("2025-12-31 20:00", tz="UTC"),
    "order": Order(cents=5, days=[date(2026, 1, 1)]),
    "frame": pd.DataFrame({"a": [1, 2, 3]}),
    "data": make_tag("float", type="NaN"),
}


def evaluated(source):
    plan = plan_of(
        f"graft = 1\n[params.p]\ntype = 'any'\n[nodes.a]\nvalue = '''${{ {source.replace('@', 'params.p.')} }}'''"
    )
    return decode(evaluate(plan.root.nodes[0].action.value, lambda _: {"p": encode(VALUES)}))


@pytest.mark.parametrize(
    "source",
    [
        "[@x > 0.5, @nan > 0.5, @nan <= 0.5, @nan == @nan, @nan != @nan, @inf > @x > @zero]",
        "[@tenth == 0.1, @at < @later]",
        "[not @no, 1 if @zero else 2, @no and 1, @zero or @no or 3, any([@no, @zero]), bool(@no), -@inf]",
        "[@x * 2 + @zero, round(@x, 1), sum([@x, @x]), [5, 6][@zero], [5, 6][:@zero], 0 in [@zero], [@x] == [0.75]]",
        "[@order.cents, len(@order.days), [day for day in @order.days], len(@frame), 'a' in {'a': @frame}]",
        "[f'{@x:.1f} {@nan} {@zero}', str(@inf), [n for n in [@zero, @x] if n], [@order] + [@order]]",
        "[@data, dict(@data), {k: @data[k] for k in @data}, list(@data), @data == @data]",
        repr(VALUES["data"]),
    ],
)
def test_results_match_python(source):
    assert evaluated(source) == eval(source.replace("@", ""), dict(VALUES))


def test_selected_values_keep_their_types():
    source = "[max(@at, @later), min([@x, @inf]), sorted([@inf, 0, @zero]), @x or 1, [@frame][0]]"
    assert repr(evaluated(source)) == repr(eval(source.replace("@", ""), dict(VALUES)))


def test_functions():
    source = "[json(@order), column([@order], 'cents'), join([@x, @nan], ' '), @frame == None, from_json(json(@data))]"
    assert evaluated(source) == ['{"cents":5,"days":["2026-01-01"]}', [5], "0.75 nan", False, VALUES["data"]]


@pytest.mark.parametrize(
    "source",
    [
        *("@frame == @frame", "not @frame", "@frame.a", "keys(@frame)", "f'{@frame}'", "[row for row in @frame]"),
        *("json([@nan])", "@nan + 1", "len(@x)", "@x.value", "@at > 1"),
    ],
)
def test_errors_do_not_mention_tags(source):
    with pytest.raises(ExpressionError) as caught:
        evaluated(source)
    assert TAG not in str(caught.value)
    assert "frame" not in source or "<pandas.DataFrame: 3 rows, 1 column>" in str(caught.value)
