"""End-to-end tests of `repeat` and `each_key`: execution, crash recovery and display."""

from __future__ import annotations

import json
import signal
from pathlib import Path
from typing import Any

import pytest

from tests.support.commands import Graft
from tests.support.terminals import Program
from tests.support.waiting import until_sync

POLL = """
    graft = 1
    name = "polling"
    [nodes.poll]
    run = 'echo "$N $BEFORE" >> rounds; test "$N" -lt 2 || test -e go || sleep 300; echo "$N"'
    env = { N = "${ index }", BEFORE = "${ default(poll.out, 'none') }" }
    output = "json"
    repeat = { until = "poll.out == 3", every = "EVERY", max = 10 }
    [outputs]
    last = "${ poll.out }"
"""


def rounds(directory: Path) -> list[str]:
    return (directory / "rounds").read_text().splitlines()


def test_killed_loop_resumes_at_current_iteration(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("flow.toml", POLL.replace("EVERY", "1ms"))
    with Program("run", "flow.toml", "--id", "mine", cwd=tmp_path) as program:
        until_sync(lambda: (tmp_path / "rounds").exists() and len(rounds(tmp_path)) == 3)
        program.send(signal.SIGKILL)
        program.end()
    write("go", "")
    code, out, err = graft("resume")
    assert (code, json.loads(out)) == (0, {"last": 3})
    assert "restarts: poll[2]" in err
    assert rounds(tmp_path) == ["0 none", "1 0", "2 1", "2 1", "3 2"]


def test_delay_between_iterations_survives_crash(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("flow.toml", POLL.replace("EVERY", "1h"))
    with Program("run", "flow.toml", "--id", "mine", "-v", cwd=tmp_path) as program:
        program.see("between iterations")
        program.send(signal.SIGKILL)
        program.end()
    code, _, err = graft("resume", "--no-wait")
    assert code == 3, err
    assert rounds(tmp_path) == ["0 none"]
    shown = graft("show").out
    assert "poll 1 iteration" in shown
    assert "poll[1]" in shown
    assert "between iterations" in shown
    assert "next iteration at" in graft("explain", "mine", "poll").out


FAILS_ONCE = """
    graft = 1
    name = "pages"
    [nodes.page]
    repeat = { until = "page.out.fetch == 3", max = 4 }
    [nodes.page.nodes.fetch]
    run = 'test "$N" -ne 2 || test -e go; echo "$N" | tee -a fetched'
    env = { N = "${ index }" }
    output = "json"
    [nodes.page.nodes.all]
    value = "${ default(page.out.all, []) + [fetch.out] }"
    [outputs]
    all = "${ page.out.all }"
"""


def test_a_retry_goes_on_at_the_round_that_failed(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("flow.toml", FAILS_ONCE.replace("test -e go;", "test -e go || exit 7;"))
    result = graft("run", "flow.toml", "--id", "mine")
    assert result.code == 1
    assert "page[2]/fetch" in result.err
    assert "page (its unsuccessful steps)" in graft("retry", "mine", "--plan").err
    write("go", "")
    result = graft("retry", "mine")
    assert (result.code, json.loads(result.out)) == (0, {"all": [0, 1, 2, 3]})
    assert (tmp_path / "fetched").read_text().split() == ["0", "1", "2", "3"]
    shown = graft("show", "mine").out
    assert "page 4 iterations" in shown
    assert "page[3]" not in shown
    assert "page[3]" in graft("show", "mine", "--all").out
    steps = [json.loads(line) for line in graft("show", "mine", "--json").out.splitlines()[1:]]
    assert {step["path"]: step["rounds"] for step in steps if step["rounds"] is not None} == {"page": 4}
    result = graft("retry", "mine", "--from", "page[1]", "--stale", "keep")
    assert result.code == 0
    assert (tmp_path / "fetched").read_text().split() == ["0", "1", "2", "3", "1", "2", "3"]


def test_long_loop_shows_latest_iterations(graft: Graft, write: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("graft.service.queries.run_views.MAX_ITERATIONS", 3)
    group = '[nodes.g]\nrepeat = { until = "index == 7", max = 9 }\n[nodes.g.nodes.n]\nvalue = "${ index }"'
    write("flow.toml", f'graft = 1\nname = "many"\n{group}')
    assert graft("run", "flow.toml", "--id", "mine").code == 0
    assert "✓ g 8 iterations" in graft("show", "mine").out
    everything = graft("show", "mine", "--all").out
    assert "g[5]" in everything
    assert "g[4]" not in everything
    assert "… 5 succeeded" in everything
    assert "g[2]" in graft("show", "mine", "g[2]").out
    assert graft("retry", "mine", "--from", "g[2]").code == 0


def test_exhausted_loop_reports_last_result(graft: Graft, write: Any) -> None:
    node = "[nodes.poll]\nrun = 'echo \"{}\"'\noutput = 'json'\nrepeat = { until = \"poll.out == 1\", max = 2 }"
    write("flow.toml", f'graft = 1\nname = "endless"\n{node}')
    result = graft("run", "flow.toml")
    assert result.code == 1
    assert "failed: `until` was still false after 2 iterations; the last result was {}" in result.err
    assert "until: poll.out == 1" in result.err


KEYED = """
    graft = 1
    name = "keyed"
    [params.orders]
    type = "list[record]"
    default = [{ id = "ord_7" }, { id = 9 }]
    [nodes.pick]
    for_each = "${ params.orders }"
    each_key = "${ item.id }"
    run = 'echo "$ID $PLACE" | tee -a picked'
    env = { ID = "${ item.id }", PLACE = "${ index }" }
    [outputs]
    picked = "${ pick.out }"
"""


def test_items_are_addressed_by_key(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("flow.toml", KEYED)
    result = graft("run", "flow.toml", "--id", "mine")
    assert (result.code, json.loads(result.out)) == (0, {"picked": ["ord_7 0", "9 1"]})
    assert "pick[ord_7]" in graft("show", "mine").out
    assert "ord_7 0" in graft("logs", "mine", "pick[ord_7]").out
    assert graft("retry", "mine", "--from", "pick[9]").code == 0
    assert sorted((tmp_path / "picked").read_text().splitlines()) == ["9 1", "9 1", "ord_7 0"]
    assert graft("retry", "mine", "--from", "pick").code == 0
    assert graft("events", "mine").out.count("succeeded     pick[9]") == 3  # includes events from the discarded map


def test_duplicate_and_invalid_keys_are_reported(graft: Graft, write: Any) -> None:
    write("flow.toml", KEYED)
    result = graft("run", "flow.toml", "--orders", '[{"id": "a"}, {"id": "b"}, {"id": "a"}]')
    assert result.code == 1
    assert 'expression: `each_key` returned "a" for two items: 0 and 2' in result.err
    result = graft("run", "flow.toml", "--orders", '[{"id": "a"}, {"id": [1]}]')
    assert "`each_key` returned [1] for item 1: expected a non-empty string or an integer" in result.err


def test_new_run_reuses_item_results_by_key(graft: Graft, write: Any, tmp_path: Path) -> None:
    """The new run orders the items differently from the earlier one."""
    write("flow.toml", KEYED)
    assert graft("run", "flow.toml", "--id", "first").code == 0
    write("flow.toml", KEYED.replace("params.orders }", "[params.orders[1], params.orders[0]] }"))
    assert "the definition of pick changed after run first" in graft("run", "flow.toml", "--from", "pick[9]").err
    result = graft("run", "flow.toml", "--from", "pick[9]", "--accept-changed", "--id", "second")
    assert "reusing the results of 1 item of pick from run first" in result.err
    assert (result.code, json.loads(result.out)) == (0, {"picked": ["9 0", "ord_7 0"]})
    assert (tmp_path / "picked").read_text().splitlines()[2:] == ["9 0"]
    assert "pick[ord_7]  0ms  reused from an earlier run" in graft("show", "second").out
    assert graft("retry", "second", "--from", "pick").code == 0  # reruns every item
    assert len((tmp_path / "picked").read_text().splitlines()) == 5
    assert "there was no pick[8] in run" in graft("run", "flow.toml", "--from", "pick[8]").err
    alone = graft("run", "flow.toml", "--only", "pick[9]").err
    assert alone.endswith("it runs as a whole; --from 'pick[9]' runs this item and its dependents\n")


def test_unkeyed_item_cannot_be_selected(graft: Graft, write: Any) -> None:
    write("flow.toml", KEYED.replace('each_key = "${ item.id }"', ""))
    assert graft("run", "flow.toml").code == 0
    refused = graft("run", "flow.toml", "--from", "pick[1]")
    assert refused.code == 2
    assert "unless pick sets `each_key`" in refused.err


def test_excessively_nested_result_fails_only_its_run(graft: Graft, write: Any) -> None:
    """A crash here would recur on every resume and take down each new cluster leader in turn."""
    write(
        "flow.toml",
        """
        [nodes.loop]
        repeat = { until = "index == 200", max = 300 }
        [nodes.loop.nodes.deep]
        value = "${ [[[[[[[[[[default(loop.out, [])]]]]]]]]]] }"
        """,
    )
    result = graft("run", "flow.toml", "-q")
    assert (result.code, "output_schema: the value nests deeper than 500 levels" in result.err) == (1, True)
