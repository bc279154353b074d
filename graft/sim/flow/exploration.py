"""Exhaustive exploration of single faults and fault pairs, for `graft sim --explore`.

The fault-free baseline run determines the injection points. A fault adds new ones, such as retries and undos, so the
second fault of a pair is taken from the run with the first. All runs use the same seed.

Faults have descriptive names such as `b@12` or `charge:lost_reply`, so a replay command remains valid as long as the
flow reaches that point.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from typing import Final

from attrs import frozen

from graft.errors import UsageError
from graft.plan.sim_settings import CANCEL, LOST_REPLY, NO_ANSWER, TARGETED_FAULTS, TASK_FAULTS, Mock, fault_kinds
from graft.sim.faults import Fault
from graft.sim.flow.faults import DURATIONS, MS, OPERATIONS, STEP_FAULTS, RunProfile
from graft.sim.flow.steps import known_name, step_name
from graft.sim.flow.sweep import Coverage, FlowSimulator, open_trial_runner
from graft.sim.flow.task_faults import PERMANENT, named_faults
from graft.sim.flow.variants import Variant
from graft.sim.flow.world import FlowResult, FlowTrial

KINDS: Final = ("crash", "step_error", LOST_REPLY, NO_ANSWER, *TARGETED_FAULTS, *TASK_FAULTS)
"""The fault kinds that can be enumerated. The others have arbitrary durations or shapes."""

MAX_STEPS: Final = 10  # pairs are skipped above this, where there are already thousands
CRASHES: Final = "crash_points"
FAILURES: Final = "step_failures"
CANCELLATIONS: Final = "cancellations"
PAIRS: Final = "pairs"


@frozen(eq=False)
class _Path:
    """The single faults to try with one set of mock values. `ranks` orders those that are also paired."""

    variant: Variant | None
    faults: list[Fault]
    ranks: dict[str, int]

    def pairs(self, first: Fault, candidates: list[Fault]) -> list[FlowTrial]:
        later = [fault for fault in candidates if self.ranks.get(fault.name, len(self.ranks)) > self.ranks[first.name]]
        return [_trial([first, second], self.variant) for second in later]


def _paths(simulator: FlowSimulator) -> Iterator[_Path]:
    """Yield the default path and then the variants. One that reaches no new step gets only single step failures."""
    explored = set[str]()
    variants = [(run.variant, run.profile) for run in simulator.variants.runs.values()]
    for variant, profile in [(None, simulator.profile), *variants]:
        points, steps = fault_points(simulator, profile), {*map(step_name, (*profile.steps, *profile.prompted))}
        # Targeted faults are paired only if the user has named them, and then they are among the points.
        unpaired = [fault for fault, _ in profile.targets if fault.kind in simulator.kinds and fault not in points]
        if variant is not None and steps <= explored:
            last_items = {(step_name(fault.step), fault.kind): fault for fault in points + unpaired if fault.step}
            yield _Path(variant, list(last_items.values()), {})
            continue
        explored |= steps
        ranks = {fault.name: rank for rank, fault in enumerate(points)} if len(profile.steps) <= MAX_STEPS else {}
        inside = [point.fault for point in profile.task_points if point.fault.kind in simulator.kinds]
        yield _Path(variant, points + unpaired + inside + _operation_crashes(simulator, profile), ranks)


def explore(simulator: FlowSimulator, coverage: dict[str, Coverage], jobs: int) -> Generator[FlowResult]:
    """Yield the results of all single faults and then all pairs, updating `coverage`.

    Raises `UsageError` for fault kinds that cannot be enumerated.
    """
    paths = list(_paths(simulator))
    for path in paths:
        for fault in path.faults:
            coverage.setdefault(_group(fault), Coverage()).there_are += 1
    pairs: list[FlowTrial] = []
    with open_trial_runner(simulator, jobs) as run_trials:
        yield from run_trials(_trial([], path.variant) for path in paths if len(paths) > 1)
        for path in paths:
            results = run_trials([_trial([fault], path.variant) for fault in path.faults])
            for first, result in zip(path.faults, results, strict=True):
                _count(coverage[_group(first)], result)
                if result.struck and first.name in path.ranks:
                    pairs += path.pairs(first, fault_points(simulator, result.course))
                yield result
        if pairs:
            coverage[PAIRS] = Coverage(len(pairs))
        for result in run_trials(pairs):
            _count(coverage[PAIRS], result)
            yield result


def named_trial(simulator: FlowSimulator, names: Iterable[str]) -> FlowTrial:
    """Return the trial with the named faults and variant. Raises `UsageError` for an unknown name."""
    chosen, variants = frozenset(names), simulator.variants
    faults = [_parse_fault(name, simulator.scenario.cluster.members) for name in sorted(chosen - variants.runs.keys())]
    steps = simulator.scenario.simulation.results
    for fault in faults:
        if fault.step and known_name(fault.step, steps) not in steps:
            raise UsageError(f"unknown fault `{fault.name}`", hint=f"the flow has no step `{fault.step}`")
    run = variants.named(chosen)
    return _trial(faults, None if run is None else run.variant)


def _trial(faults: Iterable[Fault], variant: Variant | None) -> FlowTrial:
    """Build a trial with the faults sorted by name, and without random mock failures."""
    ordered = tuple(sorted(faults, key=lambda fault: fault.name))
    return FlowTrial(0, ordered, frozenset(fault.name for fault in ordered), variant)


def _count(covered: Coverage, result: FlowResult) -> None:
    """Update the coverage, excluding faults that had no target, such as crashing a dead member."""
    if len(result.struck) == len(result.trial.faults):
        covered.tried += 1
    else:
        covered.there_are -= 1


def fault_points(simulator: FlowSimulator, profile: RunProfile) -> list[Fault]:
    """Return every fault that can be injected into a run with this profile."""
    simulation = simulator.scenario.simulation
    for name in simulation.faults:
        if not set(KINDS).intersection(fault_kinds(name)):
            raise UsageError(f"`{name}` cannot be explored exhaustively", hint=f"--explore supports {', '.join(KINDS)}")
    kinds = [kind for kind in KINDS if kind in simulator.kinds]
    members = simulator.scenario.cluster.members if "crash" in kinds else ()
    points = [_crash(member, point) for point in range(profile.point_count) for member in members]
    for paths, possible in ((profile.steps, STEP_FAULTS), (profile.prompted, {NO_ANSWER})):
        for path in paths:
            mocked = [kind for kind, _ in simulation.mocks.get(known_name(path, simulation.results), Mock()).fails]
            points += [_failure(path, kind) for kind in dict.fromkeys([*filter(possible.__contains__, kinds), *mocked])]
    named = [fault for fault, _ in profile.targets if fault.kind in simulation.named_faults]
    return list(dict.fromkeys(points + named))


def _operation_crashes(simulator: FlowSimulator, profile: RunProfile) -> list[Fault]:
    """Return a crash before every write, send and apply of every member."""
    if "crash" not in simulator.kinds:
        return []
    counts = profile.operation_counts
    return [
        _crash_before(member, f"{operation}{number}")
        for member, operation in counts
        for number in range(counts[member, operation])
    ]


def _group(fault: Fault) -> str:
    if fault.kind == CANCEL:
        return CANCELLATIONS
    return FAILURES if fault.step else CRASHES


def _crash(member: str, point: int) -> Fault:
    return Fault("crash", name=f"{member}@{point}", point=point, for_us=DURATIONS["crash"][1] * MS, member=member)


def _crash_before(member: str, operation: str) -> Fault:
    return Fault(
        "crash", name=f"{member}@{operation}", for_us=DURATIONS["crash"][1] * MS, member=member, operation=operation
    )


def _failure(path: str, kind: str) -> Fault:
    """Build a step fault. A reply is lost only once; other failures persist so that retries cannot mask them."""
    return Fault(kind, name=f"{path}:{kind}", step=path, times=1 if kind == LOST_REPLY else PERMANENT)


def _parse_fault(name: str, members: Iterable[str]) -> Fault:
    for fault in named_faults([name]):
        return fault
    path, colon, kind = name.rpartition(":")
    if path and kind:
        return _failure(path, kind)
    member, _, point = name.partition("@")
    if not colon and member in members and point.isdecimal():
        return _crash(member, int(point))
    if not colon and member in members and point.rstrip("0123456789") in OPERATIONS:
        return _crash_before(member, point)
    raise UsageError(f"unknown fault `{name}`", hint="with --explore, use names such as b@12 or charge:lost_reply")
