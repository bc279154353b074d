"""Warnings for settings that can never take effect."""

from __future__ import annotations

from pathlib import Path

import pytest

from graft_dsl import compile_text

HEAD = "[params.fast]\ntype = 'bool'\n[nodes.slow]\nwhen = 'params.fast'\nvalue = 1\n[nodes.other]\nvalue = 1\n"
HEAD += "[nodes.json]\nwhen = 'params.fast'\nrun = 'true'\noutput = 'json'\n"
HANDLER = "[nodes.handler]\nrun = 'true'\n[nodes.second]\nrun = 'true'\n"


def warning_messages(text: str) -> list[str]:
    warnings = compile_text(text, base=Path(__file__).parent).warnings
    return [warning.message for warning in warnings if warning.code == "GR212"]


@pytest.mark.parametrize(
    ("node", "void"),
    [
        ("value = '${ default(slow.out, 0) }'", True),
        ("value = '${ [default(slow.out, 0), 1] }'", True),
        ("when = 'default(slow.out, 0) > 0'\nvalue = 1", True),
        ("join = 'all_succeeded'\nneeds = ['other']\nvalue = '${ default(slow.out, 0) }'", True),
        ("needs = ['other']\nvalue = '${ default(slow.out, 0) }'", False),
        ("join = 'all_done'\nvalue = '${ default(slow.out, 0) }'", False),
        ("value = '${ default(json.out.total, 0) }'", False),
        ("value = '${ default(json.out, 0) }'", False),  # it may be null
        ("value = '${ default(other.out, 0) }'", False),
    ],
)
def test_default_is_ineffective_if_the_reader_is_skipped_too(node: str, void: bool) -> None:
    assert len(warning_messages(f"{HEAD}[nodes.reader]\n{node}")) == void


def test_ineffective_default_in_a_group_or_after_a_tolerated_failure() -> None:
    assert len(warning_messages(HEAD + "[nodes.g.nodes.x]\nvalue = '${ default(slow.out, 0) }'")) == 1
    failing = "[nodes.a]\nrun = 'true'\non_failure = 'continue'\n[nodes.b]\nvalue = \"${ default(a.out, '') }\""
    assert len(warning_messages(failing)) == 1


def test_defaults_in_outputs_and_finally_take_effect() -> None:
    assert warning_messages(HEAD + "[outputs]\nx = '${ default(slow.out, 0) }'") == []
    assert warning_messages(HEAD + "[finally.tidy]\nvalue = '${ default(slow.out, 0) }'") == []


@pytest.mark.parametrize(
    ("keys", "void"),
    [
        ("retry = { on = ['exit.1'], never = ['exit.*'] }", 1),
        ("retry = { on = ['exit.1', 'timeout'], never = ['*'] }", 2),
        ("retry = { on = ['exit'], never = ['exit.2'] }", 0),
        ("retry = { on = ['lost_member', 'exit'] }", 1),
        ("catch = [{ on = ['*'], to = 'handler' }, { on = ['exit.1'], to = 'second' }]", 1),
        ("catch = [{ on = ['exit'], to = 'handler' }, { on = ['exit.1', 'timeout'], to = 'second' }]", 0),
        ("catch = [{ on = ['exit.1'], to = 'handler' }, { on = ['*'], to = 'second' }]", 0),
        ("for_each = [1, 2, 3]\ntolerate = '10%'", 1),
        ("for_each = [1]\ntolerate = 1", 1),
        ("for_each = [1, 2, 3]\ntolerate = '50%'", 0),
        ("for_each = '${ range(3) }'\ntolerate = '10%'", 0),
        ("timeout = '2h'\ntotal_timeout = '1h'", 1),
        ("timeout = '30m'\ntotal_timeout = '1h'", 0),
        ("repeat = { until = 'true', max = 3 }", 1),
        ("repeat = { until = \"run.name == 'x'\", max = 3 }", 1),
        ("repeat = { until = \"a.out == 'x'\", max = 3 }", 0),
        ("repeat = { until = 'index > 1', max = 3 }", 0),
        ("repeat = { until = 'index > 1', max = 3, every = '1h' }\ntotal_timeout = '1h'", 1),
        ("repeat = { until = 'index > 1', max = 3, every = '59m' }\ntotal_timeout = '1h'", 0),
    ],
)
def test_conflicting_settings_on_one_node(keys: str, void: int) -> None:
    rest = HANDLER if "catch" in keys else ""
    assert len(warning_messages(f"[nodes.a]\nrun = 'true'\n{keys}\n{rest}")) == void


@pytest.mark.parametrize(
    ("text", "void"),
    [
        ("timeout = '1h'\n[nodes.a]\nrun = 'true'\ntimeout = '2h'", 1),
        ("timeout = '1h'\n[nodes.a]\nrun = 'true'\ntotal_timeout = '2h'", 1),
        ("timeout = '1h'\n[nodes.a]\nrun = 'true'\ntimeout = '1h'", 0),
        ("timeout = '1h'\n[nodes.a]\nvalue = 1\n[finally.b]\nrun = 'true'\ntimeout = '2h'", 0),
        ("timeout = '1h'\n[defaults]\ntimeout = '2h'\n[nodes.a]\nrun = 'true'", 0),
        ("[nodes.g]\ntimeout = '1m'\n[nodes.g.nodes.a]\nrun = 'true'\ntimeout = '5m'", 1),
        ("timeout = '1h'\n[nodes.g.nodes.h.nodes.a]\nrun = 'true'\ntimeout = '2h'", 1),
        ("timeout = '1h'\n[nodes.b]\nvalue = 1\n[finally.g.nodes.a]\nrun = 'true'\ntimeout = '2h'", 0),
    ],
)
def test_nested_timeouts(text: str, void: int) -> None:
    assert len(warning_messages(text)) == void


@pytest.mark.parametrize(
    ("keys", "void"),
    [
        ("needs = ['a']\nwhen = \"a.status == 'failed'\"", 1),
        ("when = \"a.status == 'failed'\"", 0),
        ("needs = ['a']\nwhen = \"a.status == 'failed' and params.fast\"", 1),
        ("needs = ['a']\nwhen = 'a.error != null'", 1),
        ("needs = ['a']\nwhen = \"a.status == 'failed' or params.fast\"", 0),
        ("needs = ['a', 'c']\nwhen = \"a.status == 'skipped'\"", 0),
        ("needs = ['a']\nwhen = \"a.status == 'failed'\"\njoin = 'all_done'", 0),
        ("when = \"a.status == 'failed'\"\nneeds = ['a', 'c']\njoin = 'any_succeeded'", 0),
    ],
)
def test_failure_condition_is_ineffective_if_the_failure_skips_the_node(keys: str, void: int) -> None:
    head = "[params.fast]\ntype = 'bool'\n[nodes.a]\nrun = 'true'\non_failure = 'continue'\n[nodes.c]\nvalue = 1\n"
    assert len(warning_messages(f"{head}[nodes.b]\nvalue = 1\n{keys}")) == void
    assert warning_messages(f"{head}[finally.b]\nvalue = 1\nwhen = \"a.status == 'failed'\"") == []


REPORT = "[nodes.report]\nneeds = ['test']\njoin = 'all_done'\nrun = 'true'\n"


@pytest.mark.parametrize("head", ["", "fail_fast = false\n"])
def test_all_done_after_a_failure_that_ends_the_scope_points_to_finally(head: str) -> None:
    (warning,) = compile_text(f"{head}[nodes.test]\nrun = 'false'\n{REPORT}").warnings
    assert warning.message == "`all_done` has no effect: `report` does not run if `test` fails"
    assert "`finally`" in (warning.suggestion or "")


@pytest.mark.parametrize(
    "text",
    [
        f"[nodes.test]\nrun = 'false'\non_failure = 'continue'\n{REPORT}",
        f"[defaults]\non_failure = 'continue'\n[nodes.test]\nrun = 'false'\n{REPORT}",
        f"[nodes.test]\nrun = 'false'\ncatch = [{{ on = ['*'], to = 'handler' }}]\n{HANDLER}{REPORT}",
        f"[nodes.test]\nrun = 'false'\nskip_on = [1]\n{REPORT}",
        f"[nodes.test]\nrun = 'false'\nfor_each = [1, 2]\ntolerate = 1\n{REPORT}",
        f"{HEAD}[nodes.test]\nrun = 'false'\nneeds = ['slow']\n{REPORT}",
        f"[nodes.test]\nvalue = 1\n{REPORT}",
        f"[nodes.test]\nfail = {{ type = 'todo', message = 'not translated' }}\n{REPORT}",
        "[nodes.test]\nrun = 'false'\n[nodes.carried]\njoin = 'all_done'\nvalue = '${ test.out }'",
        f"[nodes.a]\nvalue = 1\n[finally.test]\nrun = 'false'\n{REPORT.replace('nodes', 'finally')}",
    ],
)
def test_all_done_that_no_failure_defeats(text: str) -> None:
    assert warning_messages(text) == []
