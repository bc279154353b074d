"""`graft check --live`: the selection of runs, and the summary of their verdicts."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Final

import trio
from attrs import frozen

from graft.api.deployments import UNSCHEDULABLE
from graft.api.inspection import FINISHED, INCOMPATIBLE, UNCHECKED, RunCheck
from graft.api.run_query import RunQuery
from graft.errors import Denied, GraftError, NoQuorum, Rejected, UnknownFlow, UnknownRun, Unreachable
from graft.plan import ErrorRecord, Plan
from graft.plan.calls import PREVENTED_EFFECT
from graft.platform.wall_clock import now_ms

if TYPE_CHECKING:
    from graft.api.protocol import RunReader

MEMBER_CHECKS: Final = 4
"""The number of runs that a member replays at a time. Each may need a worker process, which real steps need too."""

# These errors concern the connection or the caller, so they would repeat for every run.
FATAL_ERRORS: Final = (Denied, NoQuorum, Rejected, Unreachable)


@frozen
class Problem:
    """Runs that fail for the same cause. `error` is that of the first."""

    verdict: str
    error: ErrorRecord
    run_ids: tuple[str, ...]


@frozen
class LiveReport:
    """The verdicts on the unfinished runs of a flow or an app.

    Attributes:
        counts: The number of runs with each verdict.
        problems: The largest group comes first.
        old_branches: For each name of a `graft.patched`, the number of runs that need its old branch.
    """

    counts: Counter[str]
    problems: tuple[Problem, ...]
    old_branches: dict[str, int]

    @property
    def has_failed(self) -> bool:
        """True if there is a problem other than an effect that the check has prevented, and that a worker allows."""
        return any(problem.error.type != PREVENTED_EFFECT for problem in self.problems)


async def unfinished_runs(reader: RunReader, flow: str) -> list[str]:
    """Return the ids of a flow's unfinished runs, oldest first. Raises UnknownFlow if the location never had it."""
    async with aclosing(reader.find(RunQuery(name=flow, live=True))) as runs:
        run_ids = [run.run_id async for run in runs]
    if run_ids or await reader.list(1, name=flow):
        return run_ids[::-1]
    if not any(deployment.name == flow for deployment in await reader.deployments()):
        raise UnknownFlow(
            f"the flow {flow} is not deployed at this location, and has no runs there",
            hint="check the name, --server, --data and --namespace",
        )
    return []


async def unfinished_app_runs(reader: RunReader, app: str) -> list[str]:
    """Return the ids of an app's unfinished runs and hooks, oldest first. Raises UnknownFlow for an unknown app."""
    async with aclosing(reader.find(RunQuery(hooks=True, live=True))) as runs:
        run_ids = [run.run_id async for run in runs if run.app == app]
    if not run_ids and not any(known.name == app for known in await reader.apps()):
        raise UnknownFlow(
            f"the app {app} has never run at this location",
            hint="check the name, --server, --data and --namespace; before its first release, an app has no runs",
        )
    return run_ids[::-1]


async def check_schedules(reader: RunReader, plans: Mapping[str, Plan], app: str = "") -> list[RunCheck]:
    """Return a verdict for each dynamic schedule of some flows, or of their app, that could not start its flow."""
    from graft.api.dynamic_schedules import schedule_problem
    from graft.use_cases.operations.schedules import to_declaration

    checks = []
    for view in await reader.schedules("" if app else min(plans)):
        if view.is_dynamic and (view.flow in plans or view.app == app):
            problem = schedule_problem(to_declaration(view), plans.get(view.flow), now_ms())
            checks += [RunCheck(view.name, UNSCHEDULABLE, ErrorRecord(UNSCHEDULABLE, problem))] if problem else []
    return checks


async def check_runs(run_ids: Sequence[str], check: Callable[[str], Awaitable[RunCheck]], limit: int) -> list[RunCheck]:
    """Check up to `limit` runs at a time, and return their verdicts in order. Raises one of `FATAL_ERRORS`."""
    verdicts: dict[str, RunCheck] = {}
    remaining = iter(run_ids)
    fatal: list[GraftError] = []

    async def check_remaining() -> None:
        for run_id in remaining:
            try:
                verdicts[run_id] = await check(run_id)
            except UnknownRun:
                verdicts[run_id] = RunCheck(run_id, FINISHED)
            except FATAL_ERRORS as error:
                fatal.append(error)
                nursery.cancel_scope.cancel()
                return
            except GraftError as error:
                verdicts[run_id] = RunCheck(run_id, UNCHECKED, ErrorRecord("check", error.message, error.hint or ""))

    async with trio.open_nursery() as nursery:
        for _ in range(limit):
            nursery.start_soon(check_remaining)
    if fatal:
        raise fatal[0]
    return [verdicts[run_id] for run_id in run_ids]


def summarize_checks(checks: Sequence[RunCheck]) -> LiveReport:
    """Count the verdicts, and group the runs that have a problem."""
    groups = defaultdict[tuple[str, ...], list[RunCheck]](list)
    for check in checks:
        if check.error is not None:
            groups[check.verdict, check.error.type, *_cause(check.error)].append(check)
    problems = []
    for first, *others in groups.values():
        assert first.error is not None
        problems.append(Problem(first.verdict, first.error, tuple(check.run_id for check in (first, *others))))
    problems.sort(key=lambda problem: (problem.verdict != INCOMPATIBLE, -len(problem.run_ids)))
    old_branches = Counter(name for check in checks for name in check.old_branches)
    return LiveReport(Counter(check.verdict for check in checks), tuple(problems), dict(sorted(old_branches.items())))


def _cause(error: ErrorRecord) -> list[str]:
    """Return an error's message without the parts that vary by run. This affects only how runs are grouped.

    A divergence names the values that differ, and then the recorded call and the new one, with their arguments.
    A worker of version 0.4 names the values last.
    """
    message = re.sub(r"(?<=its history: ).*?; (?=earlier, |the release [^;]* called )", "", error.title)
    return re.sub(r"\(.*?\) at ", " at ", message).split("; ")[:2]
