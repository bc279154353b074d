"""Faults inside real tasks, and faults that repeat a whole run.

A fault-free run lists the effects of each task. Each way to disturb one is a point, named like `load:crash@3`. Its
first trial has the seed of that run and no other fault, so it reaches exactly the same effect.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from graft.plan.sim_settings import (
    CANCEL,
    LATE_ERROR,
    NO_ANSWER,
    OVERLAPPING_RUNS,
    REQUEST_FAILURE,
    RUN_FAULTS,
    TASK_CRASH,
)
from graft.sim.faults import Fault
from graft.sim.rng import stream

CRASH: Final = "crash"  # before an effect
TORN: Final = "torn"  # during a write
AFTER: Final = "after"  # at the line that follows an effect, which matters if native code runs there
END: Final = f"{CRASH}@end"  # after the last line, before the result is recorded
AROUND: Final = "around"  # the prefix of the separately numbered effects of `around_step`, as in `crash@around1`
FILE: Final = "file"  # the prefix of a command's changes to files, as in `crash@file1`
CRASHES: Final = (CRASH, TORN, AFTER)
CANCEL_AT_END: Final = f"{CANCEL}@end"  # after a step's effect, before its result is recorded

TIMING: Final = "timing"  # the kind of the next five and of a `Pause`, which only vary what a run without faults may do
SLOW_START: Final = "slow@start"
SLOW_END: Final = "slow@end"  # between a step's effect and its result
SLOW_EFFECTS: Final = "slow@effects"  # all tasks pause before each effect
SLOW_BRANCH: Final = "slow@cleanup"  # a step starts late, and the cleanup that overtakes it is slow to return
LATE_SIGNAL: Final = "late_signal"  # one more signal arrives during a step that follows the last wait
TIMINGS: Final = (SLOW_START, SLOW_END, SLOW_EFFECTS, SLOW_BRANCH, LATE_SIGNAL)

TIMED_OUT: Final = "timed_out"
"""A step's timeout that expires in flow time. The timer of a real worker cannot be skipped, and may take hours."""

CONCURRENT_RUNS: Final = "concurrent_runs"
"""The name of the fault `overlapping_runs` when the user has not asked for it, and it can only give tips."""

REFUSED: Final = "refused"
UNAVAILABLE: Final = "503"
TIMEOUT: Final = "timeout"
OUTAGE: Final = "outage"
LOST_RESPONSE: Final = "reset"
LATE_RESPONSE: Final = "late"
OUTAGE_REQUESTS: Final = 6  # more than a typical retry loop sends
REQUEST_FAILURES: Final = {
    UNAVAILABLE: "gets a 503",
    LOST_RESPONSE: "takes effect, but its connection is reset",
    LATE_RESPONSE: "takes effect, but times out",
    REFUSED: "is refused",
    TIMEOUT: "times out",
    OUTAGE: f"gets a 503 up to {OUTAGE_REQUESTS} times",
}
AFTER_EFFECT: Final = (LOST_RESPONSE, LATE_RESPONSE)
LASTING: Final = "+"  # the suffix of a failure that all later requests and attempts of the step have too: `reset@1+`

READ: Final = "read"
WRITE: Final = "write"
COMMIT: Final = "commit"  # a write that is complete in itself, such as a transaction, a rename or one under a lock

TASK_FAULT_NOUNS: Final = {TASK_CRASH: "crash point", REQUEST_FAILURE: "request failure"}
PERMANENT: Final = 1000  # a failure count that outlasts any limited retry policy
LONGEST_OUTAGE: Final = 12  # the failures after which a fault leaves a step that would otherwise retry forever
_NUMBER: Final = "[1-9][0-9]{0,8}"
_NAME: Final = re.compile(
    rf"(.+):({END}|{CRASH}@{FILE}{_NUMBER}|({'|'.join((*CRASHES, *REQUEST_FAILURES))})@({AROUND})?{_NUMBER}"
    rf"|({'|'.join((UNAVAILABLE, *AFTER_EFFECT))})@{_NUMBER}\{LASTING})"
)
_PAUSE: Final = re.compile(rf"(.+?):pause@(0|{_NUMBER})=(.+)")


class Access(NamedTuple):
    """A step's use of a file, a database or a service, with a `text` such as `reads rows.csv at etl.py:12`."""

    name: str
    kind: str  # `READ`, `WRITE` or `COMMIT`
    text: str
    is_file: bool = False
    can_pause: bool = True  # An async task can be suspended only where it awaits something.

    @classmethod
    def of_file(cls, verb: str, name: str, *, is_locked: bool) -> Access:
        is_atomic = is_locked or verb == "replaces"
        kind = READ if verb == "reads" else COMMIT if is_atomic else WRITE
        return cls(name, kind, f"{verb} {name}", is_file=True)


class Pause(NamedTuple):
    """An overlap in which the step `second` runs before an access of `first`, or after all if `position` is 0."""

    first: str
    position: int
    second: str

    @property
    def fault(self) -> Fault:
        return timing_fault(self.first, f"pause@{self.position}={self.second}")

    @classmethod
    def parse(cls, name: str) -> Pause | None:
        match = _PAUSE.fullmatch(name)
        return None if match is None else cls(match[1], int(match[2]), match[3])


class TaskPoint(NamedTuple):
    """A way to disturb an effect. Points with the same `site` and mode differ only in their item or iteration."""

    fault: Fault
    site: str

    @property
    def is_in_wrapper(self) -> bool:
        return f"@{AROUND}" in self.fault.operation


def task_fault(path: str, operation: str) -> Fault:
    """Return the fault for an operation such as `crash@3`, which counts the effects of the step's first attempt."""
    kind = TASK_CRASH if operation.partition("@")[0] in CRASHES else REQUEST_FAILURE
    return Fault(kind, name=f"{path}:{operation}", step=path, operation=operation)


def step_error(path: str) -> Fault:
    return Fault("step_error", name=f"{path}:step_error", step=path, times=PERMANENT)


def step_timeout(path: str) -> Fault:
    return Fault(TIMED_OUT, name=f"{path}:{TIMED_OUT}", step=path, times=PERMANENT)


def no_answer(path: str) -> Fault:
    return Fault(NO_ANSWER, name=f"{path}:{NO_ANSWER}", step=path, times=PERMANENT)


def timing_fault(path: str, operation: str) -> Fault:
    return Fault(TIMING, name=f"{path}:{operation}", step=path, operation=operation)


def late_error(path: str) -> Fault:
    return Fault(LATE_ERROR, name=f"{path}:{LATE_ERROR}", step=path, times=PERMANENT)


def cancellation(path: str, *, after_effect: bool = False) -> Fault:
    """Return the fault that cancels a run during a step. Its `times` is the number of effects that the step has had."""
    name = f"{path}:{CANCEL_AT_END if after_effect else CANCEL}"
    return Fault(CANCEL, name=name, step=path, times=int(after_effect))


def named_faults(names: Iterable[str]) -> Iterator[Fault]:
    """Yield the faults among `names` that do not depend on a seed."""
    for name in sorted(names):
        path, _, kind = name.rpartition(":")
        if (pause := Pause.parse(name)) is not None:
            yield pause.fault
        elif match := _NAME.fullmatch(name):
            yield task_fault(match[1], match[2])
        elif path and kind == "step_error":
            yield step_error(path)
        elif path and kind == TIMED_OUT:
            yield step_timeout(path)
        elif path and kind == LATE_ERROR:
            yield late_error(path)
        elif path and kind in (CANCEL, CANCEL_AT_END):
            yield cancellation(path, after_effect=kind == CANCEL_AT_END)
        elif path and kind == NO_ANSWER:
            yield no_answer(path)
        elif path and kind in TIMINGS:
            yield timing_fault(path, kind)
        elif name in RUN_FAULTS:
            yield Fault(name, name=name)
        elif name == CONCURRENT_RUNS:
            yield Fault(OVERLAPPING_RUNS, name=name)


def outage_faults(points: Iterable[TaskPoint]) -> list[Fault]:
    """Return the faults that let the first request of each site, and all that follow it, fail on every attempt."""
    faults: dict[tuple[str, str], Fault] = {}
    for point in points:
        mode = point.fault.operation.partition("@")[0]
        if mode in (UNAVAILABLE, *AFTER_EFFECT) and not point.is_in_wrapper:
            faults.setdefault((mode, point.site), task_fault(point.fault.step, point.fault.operation + LASTING))
    return [fault for mode in (*AFTER_EFFECT, UNAVAILABLE) for (own, _), fault in faults.items() if own == mode]


def sampling_ranks(points: Iterable[TaskPoint]) -> dict[str, tuple[int, ...]]:
    """Rank points by name, so that any prefix is a good sample.

    The steps take turns, so that a build with hundreds of points leaves time for the others. Within a step, every site
    comes once before any comes twice.
    """
    shuffled = list(enumerate(points))
    stream(0, "points").shuffle(shuffled)
    modes, seen, ranks = (*CRASHES, *REQUEST_FAILURES), Counter[tuple[str, str]](), {}
    for position, (fault, site) in shuffled:
        mode = fault.operation.partition("@")[0]
        ranks[fault.name] = (seen[site, mode], modes.index(mode), position)
        seen[site, mode] += 1
    turns = Counter[str]()
    fair_ranks: dict[str, tuple[int, ...]] = {}
    for _, (fault, site) in sorted(shuffled, key=lambda entry: ranks[entry[1].fault.name]):
        step = site.partition(" ")[0]  # Unlike the fault's path, this is the same for all items of a map.
        fair_ranks[fault.name] = (turns[step], *ranks[fault.name])
        turns[step] += 1
    return fair_ranks
