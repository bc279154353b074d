"""The summary of a simulation: a verdict, coverage, advice and statistics. All report formats share its wording."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from attrs import frozen

from graft.cli.render.styles import paint_line, status_counts
from graft.cli.render.terminal import Paint, wrap_text
from graft.formatting import counted, join_names
from graft.plan.sim_settings import FAULTS
from graft.platform.landlock import FILES
from graft.sim.flow.advice import Advice
from graft.sim.flow.coverage import CoverageReport, Gap
from graft.sim.flow.sweep import Coverage, FlowSweep
from graft.sim.flow.task_faults import TASK_FAULT_NOUNS
from graft.sim.full.protection import Protection
from graft.use_cases.simulation.driver import SweepSummary

_PROTECTION: Final = "protection: real tasks used a copy of the working directory"


@frozen
class Assessment:
    """The overall result of a simulation. `summary` is None for a single run.

    `untested` reports that `--real` had to mock a task, or reached none. A summary also has that in `missing`.
    """

    coverage: CoverageReport
    finding_count: int = 0
    summary: SweepSummary | None = None
    is_strict: bool = False
    run_warnings: Sequence[Advice] = ()
    protection: Protection | None = None
    untested: Sequence[str] = ()

    @property
    def advice(self) -> Sequence[Advice]:
        return self.run_warnings if self.summary is None else self.summary.advice

    @property
    def warnings(self) -> list[Advice]:
        return [advice for advice in self.advice if advice.is_warning]

    @property
    def missing(self) -> Sequence[str]:
        """The requested faults and conditions that never occurred, which fail even without `--strict`."""
        return self.untested if self.summary is None else self.summary.missing

    @property
    def gaps(self) -> list[Gap]:
        return [*(Gap("requested", "", text) for text in self.missing), *self.coverage.gaps]

    @property
    def exposure(self) -> str:
        """The real data that the tasks could reach, or "". Having accepted that, a user does not fail `--strict`."""
        return "" if self.protection is None else self.protection.exposure

    @property
    def color(self) -> str:
        has_caveats = bool(self.gaps or self.warnings)
        if self.finding_count or self.missing or (self.is_strict and has_caveats):
            return "red"
        return "yellow" if has_caveats or self.exposure else "green"

    @property
    def verdict(self) -> str:
        """One line, which says how many tasks were real, and never claims a clean pass with gaps or warnings."""
        return f"{self._outcome}{self.real_share}"

    @property
    def real_share(self) -> str:
        """The end of the verdict, such as `; 1 of 8 tasks ran for real`, or "" for a flow without tasks."""
        return f"; {self.coverage.real_share}" if self.coverage.tasks["of"] else ""

    @property
    def _outcome(self) -> str:
        if self.finding_count:
            return f"{counted(self.finding_count, 'violation')} found"
        if self.untested:
            return "failed, because --real could not run every task"
        for gap in self.gaps:
            if gap.own_failure:
                return f"{'failed' if self.color == 'red' else 'warning'}: {gap.own_failure}"
        counts = {"warning": len(self.warnings), "coverage gap": len(self.gaps)}
        caveats = [counted(count, noun) for noun, count in counts.items() if count]
        if caveats and self.is_strict:
            caveats[-1] += " (not allowed with --strict)"
        if self.exposure:
            caveats.append("real data was exposed")
        if not caveats:
            return f"no violations: all invariants held in every run{see_tips(self.advice)}"
        if tips := _count_tips(self.advice):
            caveats.append(tips)
        return f"no violations, but {' and '.join(caveats)}"


def _count_tips(advice: Sequence[Advice]) -> str:
    """Return a phrase such as `2 tips`, or "" if there are none."""
    count = sum(not entry.is_warning for entry in advice)
    return counted(count, "tip") if count else ""


def see_tips(advice: Sequence[Advice]) -> str:
    """Return the clause that qualifies a pass, since a tip may show a real bug."""
    tips = _count_tips(advice)
    return tips and f", but see {tips}"


def summary_lines(
    assessment: Assessment, paint: Paint, columns: int | None = None, *, is_detailed: bool = False
) -> Iterator[str]:
    """Yield the summary as text, wrapping hints at `columns`. A sweep has statistics only if `is_detailed`."""
    summary = assessment.summary
    if summary is None:
        yield _coverage_line(assessment.coverage, "this run")
    else:
        yield from _verdict_lines(assessment, summary.sweep, paint)
        yield _coverage_line(assessment.coverage, f"{counted(summary.sweep.runs, 'run')} in {summary.seconds:.1f} s")
        if is_detailed:
            yield from statistics_lines(summary, paint)
        yield from observation_lines(summary)
    if is_detailed or summary is None:
        yield from _detail_lines(assessment)
    yield from _limit_lines(assessment, paint)
    yield from _gap_lines(assessment, paint, columns)
    yield from _advice_lines(assessment.advice, paint, columns)
    if summary is None and not assessment.finding_count and assessment.color == "red":
        yield paint(assessment.verdict, assessment.color)


def _verdict_lines(assessment: Assessment, sweep: FlowSweep, paint: Paint) -> Iterator[str]:
    if sweep.explored and assessment.color == "green":
        is_complete = all(entry.tried == entry.there_are for entry in sweep.explored.values())
        outcome = f"{explored_faults(sweep)}: {'all' if is_complete else 'these'} survived"
        yield paint(f"{outcome}{see_tips(assessment.advice)}{assessment.real_share}", "green")
        return
    yield paint(assessment.verdict, assessment.color)
    if sweep.explored:
        yield f"tried: {explored_faults(sweep)}"


def _limit_lines(assessment: Assessment, paint: Paint) -> Iterator[str]:
    """Yield the limits of the simulation that do not fail `--strict`."""
    if count := len(assessment.coverage.mocked):
        subject = "1 task was" if count == 1 else f"{count} tasks were"
        yield f"note: {subject} mocked; use --real to run the real code and crash it at each effect"
    for note in assessment.coverage.notes:
        yield f"note: {note}"
    if assessment.protection is not None and not assessment.protection.denied:
        yield f"{_PROTECTION}; native code was not confined"
    if assessment.exposure:
        yield f"{paint('exposed:', 'yellow', 'bold')} {assessment.exposure}"


def _gap_lines(assessment: Assessment, paint: Paint, columns: int | None) -> Iterator[str]:
    """Yield the gaps, with each hint once, after all the gaps that it closes."""
    # The gaps without a hint go last, where they cannot seem to share the hint of the next one.
    by_hint: dict[str, list[Gap]] = {}
    for gap in sorted(assessment.gaps, key=lambda gap: not gap.hint):
        by_hint.setdefault(gap.hint, []).append(gap)
    for hint, gaps in by_hint.items():
        for gap in gaps:
            is_failure = assessment.is_strict or gap.text in assessment.missing
            yield f"{paint('not tested:', 'red' if is_failure else 'yellow')} {gap.text}"
        if assessment.summary is not None:  # A single run is expected to have gaps.
            yield from labelled_lines("help", hint, "green", paint, columns)


def protection_notes(protection: Protection | None) -> Iterator[str]:
    """Yield the limits of the protection that a user should know before the sweep starts."""
    if protection is None:
        return
    if protection.exposure:
        yield protection.exposure
    if protection.not_copied:
        access = "can only read" if FILES in protection.denied else "cannot open"
        yield f"too much to copy, so native code {access}: {join_names(protection.not_copied)}"


def labelled_lines(label: str, text: str, color: str, paint: Paint, columns: int | None) -> Iterator[str]:
    """Yield an indented paragraph such as `help: …`, or nothing if the text is empty."""
    head = paint(f"{label}:", color) + " " * (6 - len(label))
    for paragraph in text.splitlines():
        for line in wrap_text(paragraph, None if columns is None else columns - 9):
            yield f"  {head}{line.strip()}"
            head = " " * 7


def _advice_lines(ranked: Sequence[Advice], paint: Paint, columns: int | None) -> Iterator[str]:
    """Yield a paragraph for each fix, with all the warnings and tips that call for it."""
    by_fix: dict[str, list[Advice]] = {}
    for advice in ranked:
        by_fix.setdefault(advice.fix, []).append(advice)
    for fix, group in by_fix.items():
        yield ""
        for advice in group:
            label = paint("warning:", "yellow", "bold") if advice.is_warning else paint("tip:", "cyan")
            yield f"{label} {advice.message}"
            source = f"{advice.location}  {advice.source_line.strip()}".strip()
            yield from labelled_lines("at", source, "cyan", paint, None)
            if advice is group[-1]:
                yield from labelled_lines("help", fix, "green", paint, columns)
            yield from labelled_lines("rerun", advice.command, "cyan", paint, None)


def _coverage_line(coverage: CoverageReport, label: str) -> str:
    parts = [f"{len(coverage.ran)} of {counted(len(coverage.ran) + len(coverage.never_ran), 'step')} ran"]
    if coverage.conditions:
        both_ways = sum(len(condition.outcomes) > 1 for condition in coverage.conditions)
        parts.append(f"{both_ways} of {counted(len(coverage.conditions), 'condition')} went both ways")
    for kind, count in coverage.task_faults.items():
        parts.append(f"{count['tried']} of {counted(count['of'], TASK_FAULT_NOUNS[kind])} tried")
    return f"{label}: {'; '.join(parts)}"


def _detail_lines(assessment: Assessment) -> Iterator[str]:
    coverage = assessment.coverage
    if coverage.real:
        yield f"real code: {', '.join(coverage.real)}"
    if assessment.protection is not None and assessment.protection.denied:
        yield f"{_PROTECTION}; the kernel blocked outside access ({', '.join(assessment.protection.denied)})"
    if coverage.map_sizes:
        yield "map sizes: " + "; ".join(f"{name} {format_sizes(sizes)}" for name, sizes in coverage.map_sizes.items())


def format_sizes(sizes: Sequence[int]) -> str:
    return ", ".join(map(str, sizes)) or "none"


def statistics_lines(summary: SweepSummary, paint: Paint) -> Iterator[str]:
    sweep = summary.sweep
    ends = _final_statuses(sweep.statuses, paint)
    rate = sweep.runs / sweep.seconds if sweep.seconds else 0
    digits = 2 if rate < 1 else 0
    yield f"{counted(sweep.seeds, 'run')} in {sweep.seconds:.1f} s, {rate:.{digits}f} per second; {ends}"
    if sweep.additional:
        ends = _final_statuses(sweep.additional, paint)
        yield f"{counted(sweep.additional.total(), 'more run')} with a targeted fault; {ends}"
    yield f"injected faults: {_fault_counts(sweep)}"
    if (reruns := summary.reruns) is not None and reruns.seeds:
        yield f"{reruns.seeds} of the seeds rerun in the full tier; injected faults: {_fault_counts(reruns)}"


def observation_lines(summary: SweepSummary) -> Iterator[str]:
    """Yield the facts about a sweep that may call for a change, although they violate nothing."""
    sweep = summary.sweep
    if summary.untried:
        total = sweep.additional.total() + summary.untried
        note = f"note: {summary.untried} of {counted(total, 'run')} with a targeted fault not tried"
        # The gap of an untried fault inside a task names a number of seeds that covers these runs too.
        has_gap = any(count["tried"] < count["of"] for count in summary.coverage.task_faults.values())
        yield note if has_gap else f"{note}; use --seeds {total} to try them all, without --budget"
    if sweep.statuses["running"] and not (sweep.statuses["succeeded"] or sweep.additional["succeeded"]):
        yield "note: no run finished, except by failing or being cancelled; check that the flow is meant to be endless"
    if sweep.helped:
        yield f"needed manual intervention: {join_names(sorted(sweep.helped))}"
    # The repeats of real steps were checked.
    if unchecked := sorted(set(sweep.repeated) - sweep.coverage.real):
        yield f"must be idempotent, because a fault can repeat them: {join_names(unchecked)}"


def _final_statuses(counts: Mapping[str, int], paint: Paint) -> str:
    """Format how the simulated runs ended, so that a failed run does not read like a failed test."""
    text = f"the flow's final status: {paint_line(status_counts(sorted(counts.items())), paint)}"
    return f"{text} (a fault may fail a run)" if counts.get("failed") else text


def explored_faults(sweep: FlowSweep) -> str:
    return ", ".join(_format_coverage(name, entry) for name, entry in sweep.explored.items())


def _fault_counts(sweep: FlowSweep) -> str:
    """Format the number of injected faults by kind."""
    return ", ".join(f"{name} {sweep.fired[name]}" for name in FAULTS if sweep.fired[name]) or "none"


def _format_coverage(name: str, covered: Coverage) -> str:
    """Format coverage, as in `412 crash points` or `97 of 412 crash points`."""
    words = name.replace("_", " ").removesuffix("s" if covered.there_are == 1 else "")
    some = "" if covered.tried == covered.there_are else f"{covered.tried:,} of "
    return f"{some}{covered.there_are:,} {words}"
