"""Durations, values, errors and tables as text."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from graft import formatting
from graft.api.json_records import exit_code, walk_steps
from graft.api.timestamps import iso
from graft.cli.render import styles
from graft.cli.render.table import table
from graft.cli.render.terminal import Paint, has_color, sanitize, supports_unicode
from graft.formatting import duration, format_value, pretty_json
from graft.plan import ErrorRecord
from graft.utilities.safe_text import plain_text, truncate
from tests.support.plans import error, plan_of, run_of, step, task


@pytest.mark.parametrize(
    ("milliseconds", "text"),
    [
        (-5, "0ms"),
        (0, "0ms"),
        (999, "999ms"),
        (999.6, "1.0s"),
        (59_949, "59.9s"),
        (59_950, "1m 00s"),
        (3_599_499, "59m 59s"),
        (3_599_500, "1h 00m"),
        (86_400_000, "1d 0h"),
        (10 * 86_400_000 + 5 * 3_600_000, "10d 5h"),
    ],
)
def test_duration(milliseconds: float, text: str) -> None:
    assert duration(milliseconds) == text


def test_iso() -> None:
    assert iso(1_700_000_000_007) == "2023-11-14T22:13:20.007Z"
    assert iso(None) is None


values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=30),
    lambda inner: st.lists(inner, max_size=6) | st.dictionaries(st.text(max_size=10), inner, max_size=6),
    max_leaves=40,
)


@given(values)
def test_pretty_json_round_trips(value: Any) -> None:
    assert json.loads(pretty_json(value)) == value
    assert "\n" not in format_value(value)
    assert len(format_value(value)) <= 60


@pytest.mark.parametrize("depth", [50, 400, 100_000])
def test_deep_value_is_shown_or_replaced_by_placeholder(depth: int) -> None:
    value: Any = 1
    for _ in range(depth):
        value = [value]
    shown = json.loads(pretty_json({"x": value, "y": 2}))
    assert shown == (formatting.TOO_DEEP if depth > 900 else {"x": value, "y": 2})


def lines_of(record: ErrorRecord, **more: bool) -> list[str]:
    return ["".join(text for text, _ in line) for line in styles.error_lines(record, **more)]


def test_error_with_causes() -> None:
    record = error(
        "ship",
        "group",
        "2 errors",
        cause=(
            error("ship/a", "http.503", "Service Unavailable", detail="line one\nline two"),
            ErrorRecord("python.ValueError", "ValueError: bad", node="ship/b", attempt=3),
        ),
    )
    assert lines_of(record) == [
        "ship  group: 2 errors",
        "  └ ship/a  http.503: Service Unavailable",
        "        line one",
        "        line two",
        "  └ ship/b  python.ValueError: bad  (attempt 3)",
    ]
    assert [leaf.node for leaf in record.leaves()] == ["ship/a", "ship/b"]
    assert [leaf.node for leaf in record.cause[0].leaves()] == ["ship/a"]
    several = ErrorRecord("group", "a step failed", cause=(record, error("after")))  # no path, like a map's error
    assert [leaf.node for leaf in several.leaves()] == ["ship/a", "ship/b", "after"]


def test_error_text_is_sanitized_and_truncated() -> None:
    record = error("a", "exit.1", "bad \x1b]0;title\x07", detail="\x1b[2J" + "x\n" * 240)
    text = "\n".join(lines_of(record))
    assert "\x1b" not in text
    assert "\x07" not in text
    assert "… 40 lines omitted" in text


@given(st.text())
def test_plain_text_has_no_controls(text: str) -> None:
    assert not [c for c in plain_text(text) if (ord(c) < 32 and c not in "\n\t") or 127 <= ord(c) < 160]


@pytest.mark.parametrize("columns", [20, 40, 200])
def test_table_fits_width(columns: int) -> None:
    rows = [[("shop-1abc", ""), ("a-rather-long-name-of-a-flow", "bold"), ("failed", "red")]]
    lines = [
        "".join(text for text, _ in line) for line in table(("RUN", "FLOW", "STATUS"), rows, columns, shrink_column=1)
    ]
    assert max(map(len, lines)) <= max(columns, len("shop-1abc") + 8 + len("failed") + 4)
    assert lines[0].split() == ["RUN", "FLOW", "STATUS"]


def test_truncate() -> None:
    assert truncate("abcdef", 6) == "abcdef"
    assert truncate("abcdefg", 6) == "abcde…"


class Stream:
    def __init__(self, encoding: str = "utf-8", terminal: bool = True) -> None:
        self.encoding, self.terminal = encoding, terminal

    def isatty(self) -> bool:
        return self.terminal


@pytest.mark.parametrize(
    ("environment", "terminal", "expected"),
    [
        ({}, True, True),
        ({}, False, False),
        ({"NO_COLOR": "1"}, True, False),
        ({"NO_COLOR": ""}, True, True),
        ({"NO_COLOR": "1", "FORCE_COLOR": "1"}, True, False),
        ({"FORCE_COLOR": "1"}, False, True),
        ({"FORCE_COLOR": "0"}, False, False),
        ({"TERM": "dumb"}, True, False),
    ],
)
def test_colour_detection(environment: dict[str, str], terminal: bool, expected: bool) -> None:
    assert has_color(Stream(terminal=terminal), environment) is expected  # type: ignore[arg-type]


def test_paint_and_symbols() -> None:
    assert sanitize(Paint(True)("x", "red", "bold")) == "\x1b[31;1mx\x1b[0m"
    assert Paint(False)("x", "red") == "x"
    assert supports_unicode(Stream("utf-8"))  # type: ignore[arg-type]
    assert not supports_unicode(Stream("latin-1"))  # type: ignore[arg-type]
    assert not supports_unicode(None)


def test_walk_steps_is_depth_first_and_iterative() -> None:
    deep = step("a")
    for _ in range(5000):
        deep = step("a", children=(deep, step("b")))
    assert sum(1 for _ in walk_steps((deep,))) == 10_001
    view = run_of(plan_of(task("a")), step("a", children=(step("a[0]"), step("a[1]"))), step("b"))
    assert [step.path for step in walk_steps(view.steps)] == ["a", "a[0]", "a[1]", "b"]


@pytest.mark.parametrize(
    ("status", "steps", "code"),
    [
        ("succeeded", [], 0),
        ("failed", [], 1),
        ("cancelled", [], 4),
        ("timed_out", [], 5),
        ("running", ["waiting", "succeeded"], 3),
        ("running", ["waiting", "uncertain"], 7),
    ],
)
def test_exit_codes(status: str, steps: list[str], code: int) -> None:
    view = run_of(plan_of(task("a")), *(step(f"s{i}", state) for i, state in enumerate(steps)), status=status)
    assert exit_code(view) == code
