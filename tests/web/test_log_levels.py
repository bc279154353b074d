"""Log levels, search through colours, and the marker between attempts."""

import pytest

from graft.api.logs import LEVELS, RESTART_NOTE, has_level
from graft.api.operations import Retry


@pytest.mark.parametrize(
    ("text", "level"),
    [
        ("DEBUG:root:an ERROR is expected", "debug"),
        ("2026-01-01 10:00:00,123 - app - WARNING - slow", "warning"),
        ("\x1b[1;31mFAILED\x1b[0m tests/test_b.py", "error"),
        ("main.c:3:1: warning: unused variable", "warning"),
        ("error[E0308]: mismatched types", "error"),
        ("10:00 [warn ] low disk", "warning"),
        ('{"level": "error", "msg": "x"}', "error"),
        ("t=1 level=debug msg=error", "debug"),
        ("Traceback (most recent call last):", "error"),
        ("KeyError: 'CHF'", "error"),
        ("a.py:1: DeprecationWarning: old", "warning"),
        ("finished without an error", "info"),
        ("0 failed, 3 passed", "info"),
        ("ERRORS=0", "info"),
    ],
)
def test_the_level_of_a_line_is_the_first_that_it_names(text, level):
    assert [lowest for lowest in LEVELS if has_level(text, lowest)][-1] == level


async def test_a_search_filters_by_level_and_ignores_colours(api):
    await api.run(r"""[nodes.a]
run = '''printf 'DEBUG a\nplain\nWARNING a\n\033[31mFAILED\033[0m test_b\n' '''
""")

    async def found(**query):
        return [match["line"]["text"][-6:] for match in (await api.read("/runs/r/logs/search", **query))["items"]]

    assert await found(level="info") == ["plain", "NING a", "test_b"]
    assert await found(level="error") == await found(q="failed test") == ["test_b"]
    assert await found(level="warning", q=" a") == ["NING a"]
    assert await found(q="31m") == []
    cursor = (await api.read("/runs/r/logs/search", level="warning", limit=1))["next_cursor"]
    assert await found(level="warning", cursor=cursor) == ["test_b"]
    for query in ({}, {"level": "loud"}):
        assert (await api.get("/runs/r/logs/search", params=query)).status_code == 400


async def test_a_marker_separates_attempts_with_the_same_number(api):
    await api.run("[nodes.a]\nrun = 'echo a; test -e ok'\n[nodes.b]\nneeds = ['a']\nrun = 'echo b'\n")
    (api.base / "ok").touch()
    await api.service.submit(Retry("r"))
    await api.engine.wait("r")
    assert [line["text"] for line in (await api.read("/runs/r/logs"))["lines"]] == ["a", RESTART_NOTE, "a", "b"]
