"""Causes, coverage and advice appear in every report format of `graft sim`."""

import json
import re
import shlex
from html import unescape
from pathlib import Path
from xml.etree import ElementTree

import pytest

from graft.cli.render.simulation_summary import Assessment, summary_lines
from graft.cli.render.terminal import Paint
from graft.platform.landlock import abi_version
from graft.sim.flow.advice import Advice
from graft.sim.flow.counterexamples import MAX_LINES, relevant_lines
from graft.sim.flow.coverage import CoverageReport, Gap
from graft.sim.flow.sweep import Coverage, FlowSweep
from graft.sim.flow.world import TraceLine
from graft.testing import simulate
from graft.use_cases.simulation.driver import SweepSummary
from tests.support.terminals import graft_process

GALLERY = Path(__file__).resolve().parents[3] / "examples" / "sim-gallery"
SWEEP = ("--seeds", "4", "--tier", "core")

UNDO_READS_RESULT = """
[nodes.book]
http   = { method = "POST", url = "https://hotel.example/bookings" }
effect = "idempotent"
undo   = { http = { method = "DELETE", url = "https://hotel.example/bookings/${ book.out.id }" } }
"""

UNREACHED = """
[nodes.scan]
run = "scan"
[nodes.copy]
for_each = [1, 2, 3]
run = "copy"
[nodes.alert]
when = "scan.out == 'infected'"
run  = "alert"
[sim.mock.scan]
returns = "clean"
"""


def reports(graft, source, *options, code):
    """Return the text of the terminal, JSON, JUnit and HTML reports, without backticks."""
    Path("flow.toml").write_text(source)
    result = graft("sim", "flow.toml", *options, "--junit", "sim.xml", "--html", "sim.html")
    assert (result.code, result.err) == (code, "")
    visible = re.sub(r"(?s)<details.*?</details>|<[^>]*>", "", Path("sim.html").read_text())
    texts = (
        result.out,
        graft("sim", "flow.toml", *options, "--json").out,
        "".join(suite().itertext()),
        unescape(visible),
    )
    return [text.replace("`", "") for text in texts]


def suite():
    return ElementTree.parse("sim.xml").getroot()


def test_error_message_and_fix(graft):
    for text in reports(graft, UNDO_READS_RESULT, "--explore", "--only", "book:lost_reply", code=1):
        assert "so it has no result in book.out" in text
        assert "book.key" in text
        assert "\n                    no response" not in text, "injected errors need no message"
    with pytest.raises(AssertionError, match=r"fails: expression\n +it failed, so it has no result"):
        simulate("flow.toml", seeds=3, faults=["lost_reply"]).play()


def test_values_and_operator_actions(graft):
    source = (
        "[nodes.pay]\nrun = 'pay'\neffect = 'once'\n[[sim.invariant]]\nat_end = \"attempts('pay') == count('pay')\""
    )
    terminal, lines, *files = reports(graft, source, "--explore", "--members", "1", "--only", "a@1", code=1)
    for text in (terminal, *files):
        assert re.search(r"attempts\('pay'\) = 2\s+count\('pay'\) = 1", text)
        assert "an operator resolves pay" in text
    finding = json.loads(lines)
    assert finding["values"] == {"attempts('pay')": "2", "count('pay')": "1"}
    assert finding["story"][finding["causes"][-1]]["text"].startswith("an operator resolves pay")


@pytest.mark.parametrize("mode", [SWEEP, ("--explore", "--faults", "lost_reply"), ("--seed", "0", "--only", "none")])
def test_pass_lists_its_gaps(graft, mode):
    for text in reports(graft, UNREACHED, *mode, "--trace", code=0):
        assert "alert never ran" in text
        assert re.search(r'copy 3|"copy": ?\[3\]', text)
        assert not re.search("held in every run|survived", text)
    assert (suite().get("failures"), suite().get("skipped")) == ("0", "1")


def test_strict_fails_gaps(graft):
    terminal, *_ = reports(graft, UNREACHED, *SWEEP, "--strict", code=1)
    assert terminal.startswith(
        "no violations, but 1 coverage gap (not allowed with --strict); 0 of 3 tasks ran for real\n"
    )
    assert (suite().get("failures"), suite().get("skipped")) == ("1", "0")


@pytest.mark.parametrize(("options", "code", "tag"), [((), 0, "skipped"), (("--strict",), 1, "failure")])
def test_warning_has_its_location(graft, options, code, tag):
    source = (GALLERY / "unapproved-post.toml").read_text().partition("[[sim")[0]
    terminal, lines, *files = reports(graft, source, *SWEEP, "--faults", "no_answer", *options, code=code)
    advice = json.loads(lines)["advice"][0]
    for text in (terminal, *files):
        assert advice["message"] in text
        assert f"flow.toml:{advice['line']}" in text
        assert "violations, but 1 warning" in text
    assert suite().find(f"testcase[@name='{advice['rule']}: {advice['step']}']/{tag}") is not None
    assert "not triggered" not in graft(*shlex.split(advice["command"])[1:]).out


@pytest.mark.parametrize(
    ("flow", "options", "fix"),
    [
        ("pool-deadlock", (), "enlarge the pool"),
        ("two-schedules", (), "concurrency"),
        ("no-answer", ("--explore", "--faults", "no_answer"), "`timeout`"),
        ("hidden-charge", ("--seed", "1"), "may still have taken effect"),
    ],
)
def test_finding_suggests_a_fix(graft, flow, options, fix):
    result = graft("sim", str(GALLERY / f"{flow}.toml"), *options, "--json")
    assert fix in json.loads(result.out.splitlines()[0])["help"]


def test_abbreviated_trace_keeps_early_causes():
    noise = [TraceLine(0, "a", "starts `other`")] * 5
    causes = [
        TraceLine(0, "a", "crashes", fault="1"),
        TraceLine(0, "a", "`load` fails: expression", detail="division by zero"),
        TraceLine(0, "", "an operator retries `load`", kind="operator"),
        TraceLine(0, "a", "`pay[2]` takes effect"),
    ]
    trace = [*noise, *causes, *[TraceLine(0, "a", "starts `pay[1]` again")] * 50]
    shown = relevant_lines(trace, "invariant violated: count('pay') == 0")
    assert (shown[:5], shown[-1], len(shown)) == ([0, 5, 6, 7, 8], len(trace) - 1, MAX_LINES)


def test_targeted_runs_that_were_not_tried_are_noted_without_failing_strict(graft):
    Path("flow.toml").write_text("[nodes.a]\nrun = 'a'\n")
    words = ("sim", "flow.toml", "--tier", "core", "--members", "1", "--faults", "cancel", "--strict", "--seeds")
    few = graft(*words, "1")
    note = re.search(r"note: \d+ of (\d+) runs with a targeted fault not tried; use --seeds \1 to", few.out)
    assert (few.code, bool(note)) == (0, True), few.out
    enough = graft(*words, note[1]).out
    assert "not tried" not in enough
    assert "no run finished" not in enough


def test_the_summary_notes_that_no_run_finished(graft):
    source = "import graft\n@graft.flow\nasync def main():\n    await graft.sleep('1m')\n    graft.restart()\n"
    Path("endless_timer.py").write_text(source)
    result = graft("sim", "endless_timer.py", "--seeds", "1", "--tier", "core", "--members", "1")
    assert result.code == 0
    assert "note: no run finished" in result.out


TARGETED = """
targets = ["build"]
[nodes.build]
run = "echo built"
[nodes.deploy]
needs = ["build"]
http  = { method = "POST", url = "https://releases.example/deployments" }
retry = { attempts = 3 }
"""


def test_nodes_outside_targets_are_named_without_failing_strict(graft):
    for text in reports(graft, TARGETED, *SWEEP, "--strict", code=0):
        assert "targets left out deploy" in text
        assert "--up-to deploy" in text


def test_up_to_simulates_a_node_outside_targets(graft):
    Path("flow.toml").write_text(TARGETED)
    result = graft("sim", "flow.toml", "--up-to", "deploy", "--explore", "--faults", "lost_reply", "--json")
    finding, summary = map(json.loads, result.out.splitlines())
    assert (finding["rule"], finding["subject"], summary["coverage"]["notes"]) == ("repeated", "deploy", [])
    assert graft(*shlex.split(finding["again"])[1:]).code == 1
    typo = graft("sim", "flow.toml", "--up-to", "deplyo")
    assert (typo.code, "deploy" in typo.err) == (2, True)


def test_up_to_accepts_settings_for_the_nodes_that_it_leaves_out(graft):
    settings = "[sim]\nmock.deploy.latency = '1s'\ninvariant = [{ always = \"effects('deploy') <= 1\" }]"
    Path("flow.toml").write_text(TARGETED.replace('targets = ["build"]', "") + settings)
    result = graft("sim", "flow.toml", "--up-to", "build", *SWEEP)
    assert (result.code, "`--up-to` left out `deploy`" in result.out) == (0, True), result.out + result.err


def test_a_passing_sweep_leads_with_its_verdict_and_gives_each_hint_once(graft):
    Path("flow.toml").write_text(UNREACHED + "[nodes.page]\nwhen = \"scan.out == 'down'\"\nrun = 'page'\n")
    output = graft("sim", "flow.toml", *SWEEP).out
    assert output.startswith("no violations, but 2 coverage gaps")
    assert (output.count("not tested:"), output.count("change the mocks")) == (2, 1)
    assert not re.search("injected faults|final status", output)


@pytest.mark.release
@pytest.mark.skipif(abi_version() < 2, reason="the kernel has no Landlock")
@pytest.mark.parametrize("setting", ["", "carry_files = false"])
def test_the_files_that_steps_leave_for_later_ones_are_listed_unless_they_follow_the_run(tmp_path, setting):
    nodes = "nodes.build.run = 'echo a > a.txt'\nnodes.gather = { needs = ['build'], run = 'cat *.txt > all' }"
    (tmp_path / "parts.toml").write_text(f"{setting}\n{nodes}")
    code, output, errors = graft_process("sim", "parts.toml", "--real", "--seed=0", "--only=none", cwd=tmp_path)
    assert code == 0, output + errors
    assert ("share one disk, so later steps always found `a.txt`" in output) == bool(setting)


@pytest.mark.parametrize(
    ("gaps", "explored", "headline"),
    [
        ((), {}, "no violations: all invariants held in every run, but see 1 tip"),
        ((Gap("real", "a", "a was mocked"),), {}, "no violations, but 1 coverage gap and 1 tip"),
        ((), {"crash_points": Coverage(2, 2)}, "2 crash points: all survived, but see 1 tip"),
    ],
)
def test_a_headline_counts_its_tips(gaps, explored, headline):
    coverage = CoverageReport(gaps=gaps)
    summary = SweepSummary(FlowSweep(explored=explored), (), 0, advice=[Advice("interleaving", "a", "a race", "lock")])
    assert next(summary_lines(Assessment(coverage, summary=summary), Paint(on=False))) == headline


@pytest.mark.release
def test_a_report_names_one_number_of_seeds_that_tries_everything(tmp_path):
    (tmp_path / "flow.toml").write_text("nodes.a.run = 'for n in 1 2 3 4; do echo > $n; done'")
    _, few, errors = graft_process("sim", "flow.toml", "--real", "--jobs=1", "--seeds=1", cwd=tmp_path)
    assert "targeted fault not tried" in few, errors
    (seeds,) = re.findall(r"--seeds (\d+)", few)
    _, enough, _ = graft_process("sim", "flow.toml", "--real", "--jobs=1", f"--seeds={seeds}", cwd=tmp_path)
    assert enough.startswith("no violations: ")
    assert "--seeds" not in enough
