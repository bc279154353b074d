"""`graft test`: test case syntax and failure reports."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.support.commands import Graft

ROOT = Path(__file__).parents[3]

FLOW = """\
[params.amount]
type = "int"
default = 10

[nodes.charge]
run = "charge"
output = "json"
returns = { id = "string" }
retry = { attempts = 3 }
catch = [{ on = ["exit.7"], to = "declined" }]
[nodes.charge.undo]
run = "refund"

[nodes.declined]
run = "tell"

[nodes.big]
when = "params.amount > 100"
needs = ["charge"]
run = "call"

[nodes.month]
needs = ["charge"]
sleep = "30d"

[nodes.ship]
needs = ["month"]
run = "ship"

[outputs]
id = "${ default(charge.out.id, '') }"
"""


@pytest.fixture
def tests(tmp_path: Path) -> Path:
    (tmp_path / "shop.toml").write_text(FLOW)
    return tmp_path / "shop.flowtest.toml"


def test_case_can_inspect_world_models(tests: Path, graft: Graft) -> None:
    tests.write_text("""\
[tests.told-once]
mock.charge = { errors = ["exit.7", "exit.7", "exit.7"] }
mock.declined = { model = "mail" }
expect = ["[each.step for each in world.mail.sent] == ['declined']"]
""")
    assert graft("test", str(tests)).code == 0


def test_case_inherits_flow_models_but_not_failures(tests: Path, graft: Graft) -> None:
    tests.with_name("shop.toml").write_text(f"{FLOW}[sim.mock.ship]\nmodel = 'mail'\nfails = {{ 'exit.1' = 1 }}")
    tests.write_text("""\
[tests.plain]
expect = ["len(world.mail.sent) == 1"]
[tests.with-a-mock]
mock.ship = { latency = "1s" }
expect = ["len(world.mail.sent) == 1"]
[tests.with-another-model]
mock.ship = { model = "payments" }
expect = ["len(world.payments.charges) == 1"]
""")
    result = graft("test", str(tests))
    assert (result.code, result.err) == (0, ""), result.out


@pytest.mark.parametrize("case", ["", "mock.ship = { latency = '1s' }"])
def test_unknown_model_error_points_to_flow_file(tests: Path, graft: Graft, case: str) -> None:
    tests.with_name("shop.toml").write_text(f"{FLOW}[sim.mock.ship]\nmodel = 'mial'")
    tests.write_text(f"[tests.one]\n{case}")
    result = graft("test", str(tests))
    assert (result.code, "shop.toml:" in result.err, "model = 'mial'" in result.err) == (2, True, True)


def test_passing_cases(tests: Path, graft: Graft) -> None:
    tests.write_text("""\
[tests.paid]
mock.charge = { returns = { id = "ch_1" }, errors = ["exit.1", "timeout"] }
outputs = { id = "ch_1" }
steps = { big = "skipped", ship = "succeeded" }
expect = ["attempts('charge') == 3", "order('charge', 'ship')"]

[tests.declined]
mock.charge = { errors = ["exit.7", "exit.7", "exit.7"] }
steps = { declined = "succeeded", ship = "skipped" }

[tests.taken-back]
params = { amount = 101 }
mock.ship = { errors = ["exit.1"] }
status = "failed"
error = "exit.1"
expect = ["count('charge.undo') == 1"]

[tests.never-begun]
mock.charge = { errors = ["exit.1", "exit.1", "exit.1"] }
status = "failed"
steps = { ship = "pending" }
""")
    result = graft("test", str(tests))
    assert result.code == 0, result.out
    assert "4 cases, none failed" in result.out
    assert "not covered" not in result.out


def test_unexercised_join_is_reported_as_uncovered(graft: Graft, tmp_path: Path) -> None:
    flow = '[nodes.a]\nrun = "a"\non_failure = "continue"\n[nodes.b]\nneeds = ["a"]\njoin = "all_done"\nrun = "b"\n'
    (tmp_path / "joins.toml").write_text(flow)
    (tmp_path / "joins.flowtest.toml").write_text("[tests.good]\n")
    missed = "the `join` of `b` sees an unsuccessful dependency"
    assert f"not covered: {missed}" in graft("test", str(tmp_path)).out
    (tmp_path / "joins.flowtest.toml").write_text('[tests.bad]\nmock.a = { errors = ["exit.1"] }\n')
    assert missed not in graft("test", str(tmp_path)).out


def test_failing_case_report(tests: Path, graft: Graft, tmp_path: Path) -> None:
    tests.write_text("""\
[tests.paid]
mock.charge = { returns = { id = "ch_1" } }
outputs = { id = "ch_2" }
steps = { ship = "failed" }
expect = ["count('charge') == 2"]
""")
    result = graft("test", str(tmp_path), "--junit", str(tmp_path / "out.xml"))
    assert result.code == 1
    assert 'outputs.id: expected "ch_2", got "ch_1"' in result.out
    assert "ship: expected failed, got succeeded" in result.out
    assert "invariant violated: count('charge') == 2" in result.out
    assert "starts `ship`" in result.out
    assert "not covered: `charge.undo` runs; `declined` runs; `big` runs" in result.out
    suite = ElementTree.parse(tmp_path / "out.xml").getroot()
    assert (suite.get("tests"), suite.get("failures")) == ("1", "1")
    report = json.loads(graft("test", str(tests), "--json").out)
    assert (report["name"], report["passed"], report["steps"]["big"]) == ("paid", False, "skipped")


def test_all_errors_are_reported_with_locations(tests: Path, graft: Graft) -> None:
    tests.write_text("""\
[tests.paid]
stauts = "failed"
mock.chrage = { returns = 1 }
params = { amuont = 1 }
expect = ["attempts('ship') == nothing"]
""")
    result = graft("test", str(tests))
    assert result.code == 2
    for line in (2, 3, 4, 5):
        assert f"{tests.name}:{line}:" in result.err, line
    assert "shop.toml:" not in result.err


def test_directory_without_tests(tmp_path: Path, graft: Graft) -> None:
    result = graft("test", str(tmp_path))
    assert (result.code, "are named `*.flowtest.toml`" in result.err) == (2, True)


def test_a_flow_without_tests(tests: Path, graft: Graft) -> None:
    tests.unlink(missing_ok=True)
    result = graft("test", "shop.toml")
    assert (result.code, "[tests.it-succeeds]" in result.err) == (2, True), result.err
    tests.write_text("[tests.it-succeeds]\n")
    assert graft("test", "shop.toml").out.endswith("1 case, none failed\n")


@pytest.mark.slow
def test_example_flow_tests_pass(graft: Graft) -> None:
    result = graft("test", str(ROOT / "examples"))
    assert result.code == 0, result.out


@pytest.mark.parametrize("flow", ["shop.toml", "shop.flow.toml", "shop.py", "shop.py:shop"])
def test_test_file_is_found_from_flow_file_name(tests: Path, graft: Graft, flow: str) -> None:
    tests.write_text("[tests.paid]\nsteps = { ship = 'succeeded' }\n")
    tests.with_name("shop.py").write_text("from graft import flow, value\n@flow\ndef shop(): value('ship', 1)\n")
    result = graft("test", str(tests.with_name(flow)))
    assert (result.code, "1 case, none failed" in result.out) == (0, True), result.err
    tests.unlink()
    missing = graft("test", str(tests.with_name(flow)))
    assert (missing.code, "shop.flowtest.toml" in missing.err) == (2, True)


@pytest.mark.release
def test_pytest_runs_each_case(tmp_path: Path) -> None:
    (tmp_path / "flow.toml").write_text(FLOW)
    (tmp_path / "flow.flowtest.toml").write_text('[tests.good]\n[tests.bad]\nsteps = { charge = "skipped" }\n')
    (tmp_path / "broken.flowtest.toml").write_text('flow = "flow.toml"\n[tests.x]\nmock.chrage = { returns = 1 }\n')
    # Load the plugin explicitly: older environments lack Graft's `pytest11` entry point.
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-c", os.devnull, "--rootdir", ".", "-p", "graft.testing.pytest_plugin"]
    done = subprocess.run(
        [*command, "-v", "--continue-on-collection-errors", "."],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 1
    assert "flow.flowtest.toml::good PASSED" in done.stdout
    assert "flow.flowtest.toml::bad FAILED" in done.stdout
    assert "`charge`" in done.stdout
    assert "did you mean `charge`?" in done.stdout
    assert "Traceback" not in done.stdout


def test_unknown_step_is_not_pending(tests: Path, graft: Graft) -> None:
    with (tests.parent / "shop.toml").open("a") as flow:
        flow.write('[on.failure]\nrun = "tell"\n')
    tests.write_text(
        '[tests.paid]\nsteps = { declind = "pending", "on.failure" = "pending", "on.sucess" = "pending" }\n'
    )
    result = graft("test", str(tests))
    assert result.code == 1
    assert result.out.splitlines()[2:5] == [
        "      declind: no such step",
        "      on.sucess: no such step",
        "",
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "error[GR019]: the file has no tests"),
        ("[[test]]", "error[GR010]: unknown key `test` at the top level of a test file"),
        ("[tests]", "error: there are no cases in these files"),
        ("flow = 5\n[tests.a]", "error[GR012]: `flow` cannot be an integer"),
        ("flow = ''\n[tests.a]", "error[GR012]: `flow` is empty"),
        ("[tests.a]\nexpect = \"count('charge') == 7\"", "error[GR012]: `tests.a.expect` cannot be a string"),
    ],
)
def test_malformed_file_produces_one_error(text: str, message: str, tests: Path, graft: Graft) -> None:
    tests.write_text(text)
    result = graft("test", str(tests))
    assert result.code == 2
    assert [line for line in result.err.splitlines() if line.startswith("error")] == [message]


def test_contradictory_expectations_are_rejected(tests: Path, graft: Graft) -> None:
    tests.write_text('[tests.a]\nerror = "exit.7"\n[tests.b]\nstatus = "failed"\noutputs = { id = "x" }\n')
    result = graft("test", str(tests))
    assert [line for line in result.err.splitlines() if line.startswith("error")] == [
        "error[GR020]: a successful run has no `error`",
        "error[GR020]: only a successful run has `outputs`",
    ]


TWO_FLOWS = """
from graft import flow, value

@flow
def one(): return value(1)

@flow
def two(): return value(2)
"""


@pytest.mark.parametrize("flow", ["numbers_of/both.py:two", "numbers_of.both:two"])
def test_named_flow_is_tested(tmp_path: Path, graft: Graft, flow: str) -> None:
    package = tmp_path / "numbers_of"
    package.mkdir()
    (package / "both.py").write_text(TWO_FLOWS)
    (package / "both.flowtest.toml").write_text("[tests.it]\noutputs = { result = 2 }\n")
    result = graft("test", flow)
    assert (result.code, "1 case, none failed" in result.out) == (0, True), result.err


def test_a_mock_of_a_broken_node_is_not_a_second_error(tmp_path: Path, graft: Graft) -> None:
    (tmp_path / "flow.toml").write_text("[nodes.a]\ndoc = 'it has no kind'\n")
    (tmp_path / "flow.flowtest.toml").write_text("[tests.it]\nmock.a = { returns = 1 }\n")
    result = graft("test", "flow.toml")
    assert (result.code, result.err.count("error[")) == (2, 1), result.err
