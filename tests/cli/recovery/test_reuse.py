"""Reuse of earlier work is reported in advance: interrupted runs, reused results and retained steps."""

from __future__ import annotations

import json
import os
import signal
import time
from pathlib import Path
from typing import Any

import pytest

from tests.support.commands import Graft
from tests.support.screens import golden, steady
from tests.support.terminals import Program

CHAIN = """
    graft = 1
    name = "chain"
    [nodes.a]
    {a}
    [nodes.b]
    needs = ["a"]
    run = "echo b"
    [outputs]
    text = "${{ b.out }}"
"""


def chain(a: str) -> str:
    return CHAIN.format(a=a)


SCRIPT, GROUP = 'run = "sh a.sh"', "nodes.c = { value = 1 }"


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ('run = "echo a"', 'run = "echo A"'),
        ('run = "echo a"', 'run = "echo a"\nenv = { X = "1" }'),
        ('run = "echo a"', 'exec = ["echo", "a"]'),
        ('nodes.c = { run = "echo 1" }', 'nodes.c = { run = "echo 2" }'),
        (GROUP, GROUP + "\nnodes.d = { run = 'true' }"),
        ('flow = "sub.toml"', 'flow = "other.toml"'),
    ],
)
def test_reusing_changed_node_requires_accept_changed(graft: Graft, write: Any, before: str, after: str) -> None:
    write("sub.toml", 'graft = 1\nname = "sub"\n[nodes.x]\nvalue = 1\n')
    write("other.toml", 'graft = 1\nname = "sub"\n[nodes.x]\nrun = "true"\n')
    write("flow.toml", chain(before))
    assert graft("run", "flow.toml", "--id", "first").code == 0
    write("flow.toml", chain(after))
    refused = graft("run", "flow.toml", "--from", "b")
    assert (refused.code, refused.out) == (2, "")
    assert refused.err == golden("""
        error: the definition of a changed after run first, whose results would be reused
          rerun with --from a, or reuse the results anyway with --accept-changed
    """)
    accepted = graft("run", "flow.toml", "--from", "b", "--accept-changed")
    assert accepted.code == 0
    assert "reusing the results of a from run first, started " in accepted.err
    assert graft("run", "flow.toml", "--from", "a").code == 0


def test_unrelated_changes_do_not_block_reuse(graft: Graft, write: Any) -> None:
    write("flow.toml", chain(GROUP))
    assert graft("run", "flow.toml").code == 0
    write(
        "flow.toml",
        chain(f'doc = "words"\n{GROUP}') + "    [nodes.more]\n    needs = ['b']\n    nodes.z = { value = 1 }\n",
    )
    planned = graft("run", "flow.toml", "--from", "b", "--dry-run")
    assert planned.code == 0, planned.err


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("node", "file"),
    [
        (SCRIPT, "a.sh"),
        ('exec = ["sh", "a.sh"]', "a.sh"),
        ('python = "amodule:f"', "amodule.py"),
        ('nodes.c = { run = "sh a.sh" }', "a.sh"),
    ],
)
def test_changed_script_is_reported(graft: Graft, write: Any, tmp_path: Path, node: str, file: str) -> None:
    write("a.sh", "echo a")
    write("amodule.py", "def f():\n    return 1\n")
    for name in ("a.sh", "amodule.py"):
        os.utime(tmp_path / name, (1, 1))
    write("flow.toml", chain(node))
    assert graft("run", "flow.toml", "--id", "first").code == 0
    assert graft("run", "flow.toml", "--from", "b").code == 0
    write("amodule.py", "def f():\n    return 2\n")
    write("a.sh", "echo b")
    later = time.time() + 60
    os.utime(tmp_path / file, (later, later))
    refused = graft("run", "flow.toml", "--from", "b")
    assert refused.code == 2
    assert refused.err.startswith(f"error: {file}, which a runs, changed after run ")
    assert graft("run", "flow.toml", "--only", "b", "--accept-changed").code == 0


def test_accept_changed_requires_from_or_only(graft: Graft, write: Any) -> None:
    write("flow.toml", chain(GROUP))
    assert graft("run", "flow.toml", "--accept-changed").err == "error: --accept-changed needs --from or --only\n"


REFUNDED = """
    graft = 1
    name = "order"
    [nodes.charge]
    run = "echo charged"
    [nodes.ship]
    needs = ["charge"]
    run = "test -e stock"
    [finally.refund]
    run = "echo refunded"
"""


def test_retry_reports_executed_finally_and_changed_flow(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("flow.toml", REFUNDED)
    assert graft("run", "flow.toml", "--id", "mine").code == 1
    assert steady(graft("retry", "mine", "--plan").err) == golden("""
        retry mine (order), generation 2
          runs again: ship, refund
          keeps: charge
          handlers that ran: refund (finally)
            they may have reversed a kept step; to rerun it, use one of:
              --from charge
    """)
    assert "finally" not in graft("retry", "mine", "--from", "charge", "--plan").err
    write("flow.toml", REFUNDED.replace("test -e stock", "test -e shelf"))
    assert steady(graft("retry", "mine", "--from", "charge", "--plan", "--force").err) == golden("""
        retry mine (order), generation 2
          runs again: charge, ship, refund
          flow.toml has changed, but a retry uses the run's existing plan
            to use the current file: graft upgrade mine --to flow.toml
    """)
    (tmp_path / "stock").touch()
    retried = graft("retry", "mine", "--force")
    assert retried.code == 0
    assert "flow.toml has changed" in retried.err


def test_retry_reports_a_changed_flow_that_is_named_after_its_file(graft: Graft, write: Any) -> None:
    write("nightly.toml", "[nodes.a]\nrun = 'exit 1'")
    assert graft("run", "nightly.toml", "--id", "mine").code == 1
    assert "has changed" not in graft("retry", "mine", "--plan").err
    write("nightly.toml", "[nodes.a]\nrun = 'exit 0'")
    assert "graft upgrade mine --to nightly.toml" in graft("retry", "mine", "--plan").err


def test_reusing_finished_run_id_reports_nothing_started(graft: Graft, write: Any) -> None:
    """Otherwise the run's old errors would look like new ones."""
    write("flow.toml", "[nodes.a]\nrun = 'test -e fixed'")
    assert "so nothing was started" not in graft("run", "flow.toml", "--id", "ci-1").err
    Path("fixed").touch()
    again = graft("run", "flow.toml", "--id", "ci-1")
    assert again.code == 1
    assert "so nothing was started; `graft retry ci-1` retries it" in again.err


def test_finally_without_side_effects_does_not_warn(graft: Graft, write: Any) -> None:
    write("flow.toml", REFUNDED.replace('run = "echo refunded"', "value = 1"))
    assert graft("run", "flow.toml", "--id", "mine").code == 1
    assert "finally" not in graft("retry", "mine", "--plan").err


WAITS = """
    graft = 1
    name = "charge"
    [nodes.charge]
    run = "echo charged >> charged.txt; until test -e go; do sleep 0.02; done"
"""


@pytest.mark.slow
def test_interrupted_run_is_resumed_by_id_or_reported(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("flow.toml", WAITS)
    with Program("run", "flow.toml", "--id", "night-1", cwd=tmp_path) as first:
        first.see("charge")
        first.send(signal.SIGKILL)
        first.end()
    (tmp_path / "go").touch()
    again = graft("run", "flow.toml", "--id", "night-1")
    assert again.code == 0
    assert "run night-1 was interrupted: resuming it" in again.err
    assert "is a new run" not in again.err

    (tmp_path / "go").unlink()
    with Program("run", "flow.toml", "--id", "night-2", cwd=tmp_path) as second:
        second.see("charge")
        second.send(signal.SIGKILL)
        second.end()
    (tmp_path / "go").touch()
    fresh = graft("run", "flow.toml")
    assert fresh.code == 0
    assert "run night-2 of this flow was interrupted; this is a new run\n  `graft resume night-2`" in fresh.err


@pytest.mark.parametrize("option", ["--data", "--params-file", "--id", "--from", "--only", "--flag"])
@pytest.mark.parametrize("value", ["--help", "-h"])
def test_option_value_is_not_parsed_as_help_flag(graft: Graft, write: Any, option: str, value: str) -> None:
    write("flow.toml", 'graft = 1\nname = "f"\n[params.flag]\ntype = "string"\ndefault = ""\n[nodes.a]\nvalue = 1\n')
    result = graft("run", "flow.toml", option, value)
    assert result.code in (0, 2)
    assert "Usage" not in result.out
    assert "internal" not in result.err
    assert "Usage: graft run" in graft("run", "flow.toml", option, value, "--help").out


GATE = """
    graft = 1
    name = "ci"
    [nodes.tests]
    for_each = [0, 1]
    tolerate = 1
    run = 'exit "$N"'
    env = { N = "${ item }" }
    [nodes.gate]
    when = "${ any([error != null for error in tests.errors]) }"
    fail = "some failed"
"""


def test_map_with_failed_items_is_not_reused(graft: Graft, write: Any) -> None:
    write("flow.toml", GATE.replace("null", "None"))
    assert graft("run", "flow.toml", "--id", "red").code == 1
    refused = graft("run", "flow.toml", "--from", "gate")
    assert (refused.code, refused.err) == (
        2,
        "error: items of tests failed in run red, and their errors cannot be reused\n"
        "  rerun with --from tests, or keep them with `graft retry red --from NODE`\n",
    )
    assert graft("run", "flow.toml", "--from", "tests").code == 1


def test_node_without_reusable_result_is_reported(graft: Graft, write: Any) -> None:
    write("flow.toml", chain('run = "exit 3"\non_failure = "continue"').replace("needs", "join = 'all_done'\nneeds"))
    graft("run", "flow.toml")
    assert "has results for a (failed)\n" in graft("run", "flow.toml", "--from", "b").err


def test_retry_from_plan_includes_other_failed_steps(graft: Graft, write: Any) -> None:
    write(
        "flow.toml",
        """
        graft = 1
        name = "soft"
        [nodes.soft]
        run = "exit 3"
        on_failure = "continue"
        [nodes.kept]
        run = "true"
        [nodes.last]
        run = "true"
        """,
    )
    assert graft("run", "flow.toml", "--id", "mine").code == 0
    assert steady(graft("retry", "mine", "--from", "last", "--plan").err) == golden("""
        retry mine (soft), generation 2
          runs again: soft, last
          keeps: kept
    """)


VAT = """
    graft = 1
    name = "vat"
    [params.vat]
    type = "bool"
    default = true
    [nodes.a]
    run = "date +%N"
    [nodes.x]
    when = "${ WHEN }"
    value = 19
    [nodes.b]
    value = 100
    [nodes.c]
    value = "${ b.out + default(x.out, 0) }"
    [outputs]
    total = "${ c.out }"
"""


def total(result: Any) -> int:
    assert result.code == 0, result.err
    return int(json.loads(result.out)["total"])


def test_nodes_omitted_from_partial_run_are_not_reused(graft: Graft, write: Any) -> None:
    write("flow.toml", VAT.replace("WHEN", "params.vat"))
    assert total(graft("run", "flow.toml", "--id", "whole")) == 119
    assert graft("run", "flow.toml", "--only", "b").code == 0
    taken = graft("run", "flow.toml", "--from", "b")
    assert "reusing the results of a, x from run whole, " in taken.err
    assert total(taken) == 119


def test_node_never_evaluated_is_reported(graft: Graft, write: Any) -> None:
    write("flow.toml", VAT.replace("WHEN", "params.vat"))
    assert graft("run", "flow.toml", "--no-vat").code == 0
    assert graft("run", "flow.toml", "--only", "b").code == 0
    refused = graft("run", "flow.toml", "--from", "b")
    assert (refused.code, refused.out) == (2, "")
    assert "with these parameters has results for a (not asked for), x (not asked for)\n" in refused.err


def test_valid_skip_is_reused_across_partial_runs(graft: Graft, write: Any) -> None:
    write("flow.toml", VAT.replace("WHEN", "not params.vat"))
    assert total(graft("run", "flow.toml", "--id", "whole")) == 100
    assert total(graft("run", "flow.toml", "--from", "b", "--id", "partial")) == 100
    again = graft("run", "flow.toml", "--from", "c")
    assert "reusing the results of a, b from run partial, " in again.err
    assert total(again) == 100
    write("flow.toml", VAT.replace("WHEN", "params.vat"))
    assert graft("run", "flow.toml", "--only", "b").code == 0
    redefined = graft("run", "flow.toml", "--from", "b")
    assert (total(redefined), "it runs again: the definition of x has changed" in redefined.err) == (119, True)


def test_skip_is_invalidated_when_dependency_reruns(graft: Graft, write: Any) -> None:
    write("flow.toml", VAT.replace("WHEN", "a.out == 'never'"))
    assert total(graft("run", "flow.toml", "--id", "whole")) == 100
    assert graft("run", "flow.toml", "--only", "a").code == 0
    assert "reusing the results of a, b from run whole, " in graft("run", "flow.toml", "--from", "c").err


SAGA = """
    graft = 1
    name = "saga"
    [nodes.AT.reserve]
    run = "echo reserved"
    [nodes.AT.charge]
    needs = ["reserve"]
    run = "echo charged"
    [nodes.AT.ship]
    needs = ["charge"]
    run = "exit 42"
    HANDLED
    [nodes.AT.refund]
    run = "echo refunded"
    HANDLES
"""
CATCH = ('catch = [{ on = ["exit.42"], to = "refund" }]', 'ends = "failed"')
JOIN = ('on_failure = "continue"', 'needs = ["ship"]\njoin = "any_failed"')


def saga(handled: str, handles: str) -> str:
    return SAGA.replace("HANDLED", handled).replace("HANDLES", handles)


@pytest.mark.parametrize(("how", "reason"), [(CATCH, "catch"), (JOIN, "after a failure")])
def test_retry_reports_executed_failure_handler(graft: Graft, write: Any, how: tuple[str, str], reason: str) -> None:
    end = "[nodes.end]\nneeds = ['refund']\nfail = 'refunded'\n"
    write("flow.toml", saga(*how).replace("AT.", "") + end)
    assert graft("run", "flow.toml", "--id", "mine").code == 1
    planned = steady(graft("retry", "mine", "--plan").err)
    assert planned == golden(f"""
        retry mine (saga), generation 2
          runs again: ship, refund, end
          keeps: reserve, charge
          handlers that ran: refund ({reason})
            they may have reversed a kept step; to rerun it, use one of:
              --from reserve
              --from charge
    """)
    assert planned in steady(graft("retry", "mine").err)


def test_retry_reports_executed_handler_in_group(graft: Graft, write: Any) -> None:
    write("flow.toml", saga(*CATCH).replace("AT.", "order.nodes.") + "[finally.mail]\nrun = 'echo mailed'\n")
    assert graft("run", "flow.toml", "--id", "mine").code == 1
    assert steady(graft("retry", "mine", "--plan").err) == golden("""
        retry mine (saga), generation 2
          runs again: order (its unsuccessful steps), mail
            in order: order/ship, order/refund
          handlers that ran: mail (finally), order/refund (catch)
            they may have reversed a kept step; to rerun it, use one of:
              --from order/reserve
              --from order/charge
    """)
    assert "handlers that ran" not in graft("retry", "mine", "--from", "order", "--plan").err


def test_retry_plan_includes_dependents_of_skipped_node(graft: Graft, write: Any, tmp_path: Path) -> None:
    write(
        "flow.toml",
        """
        graft = 1
        name = "skips"
        [nodes.x]
        when = "${ 1 > 2 }"
        run = "true"
        [nodes.kept]
        run = "true"
        [nodes.both]
        needs = ["x", "kept"]
        run = "echo >> both.txt"
        [nodes.last]
        needs = ["both"]
        run = "exit 3"
        """,
    )
    assert graft("run", "flow.toml", "--id", "mine").code == 1
    retried = graft("retry", "mine")
    assert "  runs again: x (unless it is skipped again), both, last\n  keeps: kept\n" in retried.err
    assert (tmp_path / "both.txt").read_text() == "\n\n"


@pytest.mark.parametrize("node", ["{}", "nodes.inner = {{ {} }}", "for_each = [1]\n{}"])
def test_reused_file_result_must_be_intact(graft: Graft, write: Any, tmp_path: Path, node: str) -> None:
    separator = ", " if "inner" in node else "\n"
    makes = separator.join(['run = "echo made > made.txt"', 'output = "file"', 'output_path = "made.txt"'])
    write("flow.toml", chain(node.format(makes)).replace("echo b", "cat made.txt"))
    assert graft("run", "flow.toml", "--id", "mine").code == 0
    assert graft("run", "flow.toml", "--from", "b", "--id", "again").code == 0
    (tmp_path / "made.txt").write_text("MADE\n")
    changed = graft("run", "flow.toml", "--from", "b")
    assert (changed.code, changed.err) == (
        2,
        "error: made.txt, which a writes, changed after run again, whose results would be reused\n"
        "  rerun with --from a, or reuse the results anyway with --accept-changed\n",
    )
    assert graft("run", "flow.toml", "--from", "b", "--accept-changed", "--id", "accepted").code == 0
    (tmp_path / "made.txt").unlink()
    assert graft("run", "flow.toml", "--from", "b").code == 2
