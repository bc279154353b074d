"""JUnit XML reports."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from xml.etree.ElementTree import Element, SubElement, parse, tostring

from graft.cli.render.counterexamples import ReportedRun
from graft.cli.render.simulation_summary import Assessment, summary_lines
from graft.cli.render.terminal import Paint
from graft.plan.sim_settings import Simulation
from graft.sim.flow.counterexamples import format_counterexample
from graft.sim.flow.invariants import RULES
from graft.use_cases.files import write_file
from graft.utilities.safe_text import plain_text


def write_junit(
    file: str, flow: str, simulation: Simulation, runs: Sequence[ReportedRun], assessment: Assessment
) -> None:
    """Write a simulation report with a test case for each invariant, gap and warning.

    Gaps and warnings are skipped tests, or failures with `--strict`.
    """
    cases = [*RULES, *(f"{invariant.kind}: {invariant.text}" for invariant in simulation.invariants)]
    failures = {(flow, name): "" for name in cases}
    for run in runs:
        if (finding := run.finding) is not None:
            case = flow, finding.rule if finding.rule in RULES else f"{finding.rule}: {finding.subject}"
            failures[case] = f"{failures.get(case, '')}{format_counterexample(finding, run.result)}\n{run.command}\n"
    if assessment.missing:
        failures[flow, "not tested"] = "\n".join(assessment.missing)
    caveats = {(flow, f"not tested: {gap.text}"): f"{gap.text}\n{gap.hint}" for gap in assessment.coverage.gaps}
    for advice in assessment.warnings:
        lines = advice.message, advice.location, advice.fix, advice.command
        caveats[flow, f"{advice.rule}: {advice.step or flow}"] = "\n".join(filter(None, lines))
    seconds = 0.0 if assessment.summary is None else assessment.summary.seconds
    output = "\n".join(summary_lines(assessment, Paint(on=False), is_detailed=True))
    write_suite(file, f"graft sim {flow}", failures | caveats, seconds, output, () if assessment.is_strict else caveats)


def write_suite(
    file: str,
    name: str,
    failures: Mapping[tuple[str, str], str],
    seconds: float,
    output: str = "",
    skipped: Collection[tuple[str, str]] = (),
) -> None:
    """Write a test suite.

    `failures` maps each (class, name) to its message, or "" if it passed. Those in `skipped` do not count as failed.
    """
    suite = Element("testsuite", name=name, tests=str(len(failures)), time=f"{seconds:.3f}")
    suite.set("failures", str(sum(map(bool, failures.values())) - len(skipped)))
    suite.set("skipped", str(len(skipped)))
    for (group, case_name), text in failures.items():
        case = SubElement(suite, "testcase", classname=plain_text(group), name=plain_text(case_name))
        if text:
            tag = "skipped" if (group, case_name) in skipped else "failure"
            SubElement(case, tag, message=plain_text(text.splitlines()[0])).text = plain_text(text)
    if output:
        SubElement(suite, "system-out").text = plain_text(output)
    write_file(Path(file), tostring(suite, encoding="unicode", xml_declaration=True) + "\n")


def read_verdict(file: Path) -> str:
    """Return the verdict of a passing sweep from a report that `write_junit` has written."""
    return parse(file).findtext("system-out", "").partition("\n")[0]


def merge_suites(file: str, name: str, parts: Iterable[Path]) -> None:
    """Combine files that `write_suite` has written."""
    suites = Element("testsuites", name=name)
    suites.extend([parse(part).getroot() for part in parts])
    for count in ("tests", "failures", "skipped"):
        suites.set(count, str(sum(int(suite.attrib[count]) for suite in suites)))
    write_file(Path(file), tostring(suites, encoding="unicode", xml_declaration=True) + "\n")
