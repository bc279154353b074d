"""Measure how many harmful mutants of the examples `graft sim` finds.

    python -m tests.flow_mutation --jobs 2       all examples
    python -m tests.flow_mutation trip           only this one

Each harmful mutant is simulated with the example's own `[sim]`, and a survivor again with `requirements.toml`. The
exit code is 1 if a correct example raises an alarm, or if the survivors differ from `[undetected]` in `labels.toml`.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Container, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from attrs import frozen

from graft_dsl.toml.writer import to_toml
from tests.flow_mutation.detection import ALARMS, SUGGESTION, Report, merged, simulate_copy
from tests.flow_mutation.mutants import LABELS, REQUIREMENTS, Document, Example, examples, mutants

LAST_ROUND_FACTOR = 5  # the remaining survivors get this many times more seeds


@frozen
class Result:
    """The reports that a mutant adds to those of its example, as shipped and with the added requirements."""

    name: str
    operator: str
    shipped: set[Report]
    specified: set[Report]

    @property
    def is_detected(self) -> bool:
        return has_alarm(self.shipped | self.specified)


def has_alarm(reports: set[Report]) -> bool:
    return any(report.level in ALARMS for report in reports)


def survivors(reports: dict[str, set[Report]]) -> list[str]:
    return [name for name in reports if not has_alarm(reports[name])]


def describe(reports: set[Report]) -> str:
    return "; ".join(" ".join(report).strip() for report in sorted(reports)) or "nothing"


def new_reports(
    example: Example, document: Document, names: Container[str], seeds: int, problems: list[str]
) -> dict[str, set[Report]]:
    """Return the reports that each named mutant adds. An alarm on the correct flow is appended to `problems`."""
    files = {example.file: to_toml(document)}
    control = simulate_copy(example, files, seeds)
    if alarms := {report for report in control if report.level != SUGGESTION}:
        problems.append(f"{example.name} is correct, but got: {describe(alarms)}")
    return {
        mutant.name: simulate_copy(example, files | {mutant.file: mutant.text}, seeds) - control
        for mutant in mutants(example, document)
        if mutant.name in names
    }


def measure(example: Example, seeds: int, problems: list[str]) -> list[Result]:
    document = example.document()
    operators = {mutant.name: mutant.operator for mutant in mutants(example, document)}
    if unlabelled := operators.keys() - LABELS["harmful"].keys() - LABELS["harmless"].keys():
        problems.append(f"add these mutants to labels.toml before simulating them: {sorted(unlabelled)}")
        return []
    operators = {name: operator for name, operator in operators.items() if name in LABELS["harmful"]}
    shipped, specified = new_reports(example, document, operators, seeds, problems), {}
    latest = shipped
    if survivors(shipped) and example.name in REQUIREMENTS:
        document = merged(document, {"sim": REQUIREMENTS[example.name]})
        latest = specified = new_reports(example, document, survivors(shipped), seeds, problems)
    if survivors(latest):
        latest.update(new_reports(example, document, survivors(latest), seeds * LAST_ROUND_FACTOR, problems))
    return [Result(name, operator, shipped[name], specified.get(name, set())) for name, operator in operators.items()]


def print_totals(results: Sequence[Result]) -> None:
    print("\nremoved  harmful  found as shipped  with requirements")
    for operator in ("undo", "key", "needs", "limit", "all"):
        group = [result for result in results if operator in (result.operator, "all")]
        shipped, detected = (
            sum(has_alarm(result.shipped) for result in group),
            sum(result.is_detected for result in group),
        )
        print(f"{operator:7}  {len(group):7}  {shipped:16}  {detected:17}")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.flow_mutation", description="Simulate mutated examples.")
    parser.add_argument("names", metavar="EXAMPLE", nargs="*", help="only these examples")
    parser.add_argument("--seeds", metavar="N", type=int, default=30, help="seeds per mutant")
    parser.add_argument("--jobs", metavar="N", type=int, default=1, help="processes")
    options, known = parser.parse_args(), {example.name: example for example in examples()}
    if unknown := set(options.names) - known.keys():
        parser.error(f"unknown example {min(unknown)}; choose from {', '.join(known)}")
    results, problems, chosen = list[Result](), list[str](), [known[name] for name in options.names or known]
    with ThreadPoolExecutor(options.jobs) as pool:
        for batch in pool.map(partial(measure, seeds=options.seeds, problems=problems), chosen):
            results += batch
            for result in batch:
                verdict = "found" if result.is_detected else "missed"
                added = f" | with requirements: {describe(result.specified)}" if result.specified else ""
                print(f"{verdict:6}  {result.name}: {describe(result.shipped)}{added}", flush=True)
                if (verdict == "missed") != (result.name in LABELS["undetected"]):
                    problems.append(f"{result.name} was {verdict}, which contradicts [undetected] in labels.toml")
    print_totals(results)
    for problem in problems:
        print(problem)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
