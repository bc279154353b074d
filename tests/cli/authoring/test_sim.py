"""`graft sim`: output and exit codes."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.simulators.raft.bugbank import planted
from tests.simulators.raft.bugbank.full_tier import HUNTS
from tests.simulators.raft.bugbank.runtime import FLOW
from tests.support.commands import Graft

EXAMPLES = Path(__file__).resolve().parents[3] / "examples"
CHARGE = str(EXAMPLES / "sim-gallery" / "double-charge.toml")

SENT_IN_A_GROUP = """
graft = 1

[nodes.reserve]
run  = "reserve"
undo = { run = "release" }

[nodes.parcel]
needs = ["reserve"]

[nodes.parcel.nodes.send]
run    = "send"
effect = "once"

[nodes.print]
needs = ["parcel"]
run   = "print"
"""


def test_finding_has_trace_and_rerun_command(graft: Graft) -> None:
    result = graft("sim", CHARGE, "--seeds", "10", "--faults", "lost_reply")
    assert (result.code, result.err) == (1, "")
    assert "`charge` took effect twice but is not declared idempotent\n" in result.out
    assert "; requires 1 fault\n" in result.out
    line = next(line for line in result.out.splitlines() if "rerun:" in line).partition("rerun:")[2]
    words = shlex.split(line)
    assert words[:3] == ["graft", "sim", CHARGE]
    first, second = graft(*words[1:]), graft(*words[1:])
    assert (first.code, first.out) == (1, second.out)
    assert "`charge` will take effect, but its reply will be lost" in first.out


def test_full_tier_rerun_is_deterministic(graft: Graft) -> None:
    result = graft("sim", CHARGE, "--tier", "full", "--seeds", "6", "--faults", "lost_reply")
    assert (result.code, result.err) == (1, "")
    again = next(line for line in result.out.splitlines() if "rerun:" in line).partition("rerun: graft ")[2]
    assert " --tier full " in again
    assert graft(*shlex.split(again)).out == graft(*shlex.split(again)).out


@pytest.mark.release
def test_full_tier_reruns_find_driver_bugs(graft: Graft, tmp_path: Path) -> None:
    """The core tier misses the bug, so the rerun command must name the tier."""
    (tmp_path / "flow.toml").write_text(FLOW)
    bug = next(hunt.bug for hunt in HUNTS if hunt.bug.name == "shell1")
    with planted(bug):
        seed = next(n for n in range(50) if graft("sim", str(tmp_path), "--seeds", f"{n}:{n + 1}").code)
        words = ("sim", str(tmp_path), "--seeds", f"{seed}:{seed + 1}")
        assert graft(*words, "--tier", "core").code == 0
        result = graft(*words, "--json", "--save-seeds", str(tmp_path / "seeds"))
    finding, summary = map(json.loads, result.out.splitlines())
    assert (result.code, finding["rule"], summary["found"], summary["again"]["runs"]) == (1, "no_end", 1, 1)
    assert re.fullmatch(rf"graft sim \S+ --seed {seed} --only \S+ --tier full", finding["again"])
    assert (tmp_path / "seeds").read_text().startswith(f"{seed}  # the run does not finish")


@pytest.mark.release
def test_one_in_fifty_seeds_is_rerun(graft: Graft) -> None:
    flow = str(EXAMPLES / "hello")
    result = graft("sim", flow, "--seeds", "101", "--faults", "network", "--trace")
    assert "\n3 of the seeds rerun in the full tier; injected faults: " in result.out
    cut = json.loads(graft("sim", flow, "--budget", "1ms", "--json").out)
    assert (cut["runs"], cut["again"]["runs"]) == (1, 1)


def test_correct_flow_has_no_violations(graft: Graft) -> None:
    result = graft("sim", str(EXAMPLES / "hello"), "--seeds", "20")
    assert (result.code, result.err) == (0, "")
    assert " runs in " in result.out
    assert "no violations: all invariants held in every run; 0 of 3 tasks ran for real\n" in result.out


def test_failed_runs_do_not_read_like_failed_tests(graft: Graft) -> None:
    result = graft("sim", str(EXAMPLES / "hello"), "--seeds", "20", "--trace")
    assert result.code == 0
    lines = [line for line in result.out.splitlines() if " failed" in line]
    assert lines
    for line in lines:
        assert "; the flow's final status: " in line
        assert line.endswith(" (a fault may fail a run)")


def test_json_and_junit_output(graft: Graft, tmp_path: Path) -> None:
    result = graft("sim", CHARGE, "--seeds", "12", "--json", "--junit", str(tmp_path / "sim.xml"))
    *findings, summary = map(json.loads, result.out.splitlines())
    assert [(finding["rule"], finding["subject"]) for finding in findings] == [("repeated", "charge")]
    assert findings[0]["story"][0].keys() == {"seconds", "member", "text", "detail", "fault", "leader"}
    assert (summary["runs"], summary["found"]) == (12, 1)
    suite = ElementTree.parse(tmp_path / "sim.xml").getroot()
    assert [case.get("name") for case in suite if len(case)] == ["repeated"]
    assert suite.get("failures") == "1"
    assert "\ninjected faults: " in suite.findtext("system-out", "")


def test_every_fault_is_tried_and_counted(graft: Graft, tmp_path: Path) -> None:
    words = ("sim", CHARGE, "--explore", "--faults", "lost_reply")
    result = graft(*words, "--junit", str(tmp_path / "sim.xml"))
    again = f"graft {' '.join(words[:3])} --only charge:lost_reply --faults lost_reply"
    assert (result.code, result.err) == (1, "")
    assert f"  rerun: {again}\n" in result.out
    assert "\ntried: 2 step failures, 1 pair\n" in result.out
    assert f"\n{again}\n" in "".join(ElementTree.parse(tmp_path / "sim.xml").getroot().itertext())
    assert "its reply will be lost" in graft(*shlex.split(again)[1:]).out
    clean = graft("sim", CHARGE.replace(".toml", ".fixed.toml"), *words[2:])
    assert (clean.code, clean.out.splitlines()[0]) == (
        0,
        "2 step failures, 2 pairs: all survived; 0 of 1 task ran for real",
    )  # the check's reply can be lost too
    summary = json.loads(graft(*words, "--json").out.splitlines()[-1])
    assert summary["explored"] == {"step_failures": {"tried": 2, "of": 2}, "pairs": {"tried": 1, "of": 1}}


@pytest.mark.release
def test_results_do_not_depend_on_job_count(graft: Graft) -> None:
    one, two = (graft("sim", CHARGE, "--explore", "--members", "1", "--json", "--jobs", jobs).out for jobs in "12")
    (*findings, summary), (*findings_of_two, summary_of_two) = (
        map(json.loads, output.splitlines()) for output in (one, two)
    )
    assert findings == findings_of_two
    assert summary | {"seconds": 0} == summary_of_two | {"seconds": 0}


def test_budget_limits_exploration(graft: Graft) -> None:
    result = graft("sim", str(EXAMPLES / "hello"), "--explore", "--budget", "1ms")
    assert result.code == 0
    assert re.search(
        r"^1 of \d+ crash points, 0 of \d+ step failures?: these survived; 0 of \d+ tasks? ran for real$",
        result.out,
        re.MULTILINE,
    )


def test_unknown_fault_number_is_rejected(graft: Graft) -> None:
    """Otherwise the run would pass and report that all invariants held."""
    result = graft("sim", CHARGE, "--seed", "3", "--only", "1,99")
    assert (result.code, result.out) == (2, "")
    assert result.err.startswith("error: --only: seed 3 has no fault 99\n  it has 1")


@pytest.mark.parametrize("name", ["zz", "charge:lost_reply", "b@2", "charge#1", "zz#1", "charge#0"])
def test_unknown_fault_name_is_rejected(graft: Graft, name: str) -> None:
    result = graft("sim", CHARGE, "--seed", "3", "--only", name)
    assert (result.code, result.out) == (2, "")
    assert result.err.startswith(f"error: --only: seed 3 has no fault {name}\n  it has 1")


def test_repeated_fault_reports_trigger_count(graft: Graft) -> None:
    result = graft("sim", str(EXAMPLES / "sim-gallery/double-charge.toml"), "--seed", "1")
    assert "  requires 1 fault (triggered 2 times)\n" in result.out
    assert result.out.count("its reply will be lost") == 2


def test_mock_failure_can_be_selected_by_name(graft: Graft) -> None:
    Path("flow.toml").write_text("[nodes.a]\nrun = 'a'\n[sim.mock.a]\nerrors = ['exit.3']")
    assert "`a` will fail: exit.3" in graft("sim", "flow.toml", "--seed", "3", "--only", "a#1").out
    assert graft("sim", "flow.toml", "--seed", "3", "--only", "a#2").code == 2


def test_untriggered_fault_is_reported(graft: Graft) -> None:
    assert "faults not triggered in this run: b@999\n" in graft("sim", CHARGE, "--explore", "--only", "b@999").out


def test_suggested_fix_resolves_finding(graft: Graft, tmp_path: Path) -> None:
    flow = tmp_path / "flow.toml"
    flow.write_text(SENT_IN_A_GROUP)
    words = ("sim", str(flow), "--explore", "--only", "print:step_error", "--json")
    finding = json.loads(graft(*words).out.splitlines()[0])
    assert finding["subject"] == "parcel/send"
    table, line = re.search(r"(\[sim.mock.*\]) (may_stay = true)", graft(*words[:-1]).out.replace("\n", " ")).groups()
    flow.write_text(f"{SENT_IN_A_GROUP}\n{table}\n{line}\n")
    assert graft(*words).code == 0


def test_flow_failing_without_faults_is_not_swept(graft: Graft) -> None:
    result = graft("sim", str(EXAMPLES / "sim-gallery" / "pool-deadlock.toml"))
    assert result.code == 1
    assert "waits for pool `machine`: 1 of 1 held by database" in result.out
    assert "occurs without faults" in result.out


def test_fault_injected_only_in_full_tier_counts(graft: Graft, tmp_path: Path) -> None:
    flow = tmp_path / "flow.toml"
    flow.write_text("[nodes.a]\nrun = 'a'\n[nodes.b]\nneeds = ['a']\nrun = 'b'")
    result = graft("sim", str(flow), "--seeds", "12", "--faults", "clocks,people", "--trace")
    assert "paused_run" in result.out
    assert result.code == 0


def test_unexercised_faults_and_conditions_fail_sweep(graft: Graft, tmp_path: Path) -> None:
    flow = tmp_path / "flow.toml"
    flow.write_text("[nodes.a]\nrun = 'a'\n[[sim.invariant]]\nsometimes = \"attempts('a') > 90\"")
    result = graft("sim", str(flow), "--seeds", "5", "--faults", "crash,no_answer")
    assert result.code == 1
    assert "not tested: the fault `no_answer` was never injected\n" in result.out
    assert "not tested: no run satisfied: attempts('a') > 90\n" in result.out


@pytest.mark.release
def test_failing_seeds_are_saved_and_run_first(graft: Graft, tmp_path: Path) -> None:
    saved = tmp_path / "seeds.txt"
    result = graft("sim", CHARGE, "--seeds", "1000:1012", "--save-seeds", str(saved), "--json")
    (finding, summary) = map(json.loads, result.out.splitlines())
    assert finding["seed"] >= 1000
    assert (result.code, summary["runs"], saved.read_text().count("\n")) == (1, 12, 1)
    assert saved.read_text().startswith(f"{finding['seed']}  # `charge` took effect twice")
    saved.write_text(f"# by hand\n0\n{saved.read_text().strip()}")
    again = graft("sim", CHARGE, "--seeds", "3", "--save-seeds", str(saved), "--json")
    (same, summary) = map(json.loads, again.out.splitlines())
    assert (same["seed"], summary["runs"]) == (finding["seed"], 4)
    assert saved.read_text().count("\n") == 3


@pytest.mark.release
def test_saved_seed_occupies_one_line(graft: Graft, tmp_path: Path) -> None:
    """A multiline condition must not corrupt the seed file."""
    flow, saved = tmp_path / "flow.toml", tmp_path / "seeds.txt"
    flow.write_text('[nodes.a]\nrun = \'a\'\n[[sim.invariant]]\nalways = """\nattempts(\'a\')\n  < 2"""')
    words = ("sim", str(flow), "--seeds", "100", "--tier", "core", "--save-seeds", str(saved))
    assert (graft(*words).code, saved.read_text().count("\n")) == (1, 1)
    assert graft(*words).code == 1


def test_junit_includes_violation_without_faults(graft: Graft, tmp_path: Path) -> None:
    graft("sim", str(EXAMPLES / "sim-gallery" / "two-schedules.toml"), "--junit", str(tmp_path / "sim.xml"))
    suite = ElementTree.parse(tmp_path / "sim.xml").getroot()
    assert [case.get("name") for case in suite if len(case)] == ["always: not overlap('export')"]


@pytest.mark.parametrize(
    ("flow", "words", "message"),
    [
        ("[nodes.a]\nrun = 'a'", ("--faults", "crsh"), "unknown fault `crsh`"),
        ("[nodes.a]\nrun = 'a'", ("--only", "1"), "--only works with --seed"),
        ("[nodes.a]\nrun = 'a'", ("--explore", "--seed", "1"), "--explore does not use seeds"),
        ("[nodes.a]\nrun = 'a'", ("--explore", "--only", "x@1"), "unknown fault `x@1`"),
        ("[nodes.a]\nrun = 'a'", ("--explore", "--only", "zz:lost_reply"), "the flow has no step `zz`"),
        ("[nodes.a]\nrun = 'a'", ("--explore", "--faults", "pause"), "`pause` cannot be explored exhaustively"),
        ("[nodes.a]\nrun = 'a'", ("--explore", "--faults", "network"), "`network` cannot be explored exhaustively"),
        ("[nodes.a]\nrun = 'a'", ("--budget", "soon"), "is not a duration"),
        ("[nodes.a]\nrun = 'a'", ("--seeds", "many"), "is neither a number nor a range"),
        ("[nodes.a]\nrun = 'a'", ("--seeds", "9:3"), "there are no seeds in '9:3'"),
        ("[nodes.a]\nrun = 'a'", ("--explore", "--save-seeds", "seeds.txt"), "--explore does not use seeds"),
        ("[nodes.a]\nrun = 'a'", ("--save-seeds", __file__), "is not a seed"),
        ("[params.id]\ntype = 'string'\npattern = 'o_[0-9]'\n[nodes.a]\nrun = 'a'", (), "[sim] params = { id = … }"),
        (
            "[nodes.a]\nrun = 'a'\noutput = 'json'\n[nodes.b]\nvalue = '${ a.out[70] }'",
            (),
            "[sim.mock.a] returns = …",
        ),
    ],
)
def test_usage_errors(graft: Graft, tmp_path: Path, flow: str, words: tuple[str, ...], message: str) -> None:
    (tmp_path / "flow.toml").write_text(flow)
    result = graft("sim", str(tmp_path), *words)
    assert (result.code, result.out) == (2, "")
    assert message in result.err


def test_a_seed_gives_the_same_run_in_every_process() -> None:
    script = (
        "import sys; from graft.cli import main;"
        f"[main(['sim', {str(EXAMPLES / 'refund')!r}, '--seed', str(seed), '--json']) for seed in range(8)]"
    )
    outputs = [
        subprocess.run(
            [sys.executable, "-c", script], env={"PYTHONHASHSEED": seed}, capture_output=True, text=True, check=True
        ).stdout
        for seed in ("1", "2")
    ]
    assert len({json.loads(line)["trace"] for line in outputs[0].splitlines()}) == 8
    assert outputs[0] == outputs[1]
