"""The selection of many runs by a query, and the application of one action to them (`graft.use_cases.bulk_actions`).

The query is read twice, a page at a time: for the preview, and again just before each page is acted on. A run is acted
on only if it matches both times, and at most once. That spares the runs that have started or failed since the preview,
and those that have moved on, such as a queued job that is running by now.

Requests go in rounds, and after each round the member is left to its other work for as long as the round took. A fixed
rate was rejected because it would suit only one machine. A job on the server was rejected because it would need
replicated state of its own, whereas the runs themselves show what is left to do after an interruption.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import trio
from attrs import Factory, define, evolve, frozen

from graft.api.protocol import RunReader, Service
from graft.api.run_query import RunQuery
from graft.api.runs import RunSummary
from graft.errors import Denied, GraftError, UnknownRun, UsageError
from graft.statuses import FINAL
from graft.use_cases.analysis.run_filter import combine_filters

PAGE_SIZE: Final = 200
ROUND_SIZE: Final = 32
"""The number of requests in flight, which share log writes."""
MAX_REST_SECONDS: Final = 1.0  # A round may have been slow only because of an election.
POLL_SECONDS: Final = 0.05

DONE: Final = "done"
SKIPPED: Final = "skipped"
REFUSED: Final = "refused"
LEFT_TO_STARTER: Final = "left_to_starter"


class RunResult(NamedTuple):
    """The outcome for one run.

    It is `done`, `skipped` because the run has changed, `refused` with an `error`, or `left_to_starter`.
    """

    run_id: str
    outcome: str
    error: GraftError | None = None
    warnings: Sequence[str] = ()


@frozen(kw_only=True)
class BulkAction:
    """An operation on each of many runs, and the runs that it applies to.

    Attributes:
        verb: Its name, such as `cancel`. `progressive` and `participle` are the other forms of the word.
        apply: Acts on one run. If it raises UsageError, the run counts as refused unless it has changed.
        accepts: Returns whether it applies to a run that matches the query.
        condition: An expression that is added to the user's query.
        live: True if it applies to unfinished runs, and False if to finished ones.
        identity: Returns the facts about a run that must be the same as in the preview.
        winds_down: True to take the newest runs first, so that the slots and keys of older ones do not pass to runs
            that are about to be stopped. A child then goes after its parent, which would otherwise handle the child's
            end as a failure, and might replace it. False reverses both orders, so that runs keep their turns.
        continues_runs: True if the runs have steps to execute afterwards.
        needs_process: True if it is useless unless another process is running the runs.
        consequence: What it means for the runs, if the verb leaves that open.
        preview_note: A remark on the runs in a preview that it may refuse.
        refusal_note: What becomes of the runs that it has refused.
    """

    verb: str
    progressive: str
    participle: str
    apply: Callable[[Service, RunSummary], Awaitable[RunResult]]
    accepts: Callable[[RunReader, RunSummary], Awaitable[bool]]
    condition: Any = None
    live: bool = True
    identity: Callable[[RunSummary], object] = lambda run: None
    winds_down: bool = False
    continues_runs: bool = False
    needs_process: bool = False
    consequence: str = ""
    preview_note: str = ""
    refusal_note: str = ""


class SelectedRun(NamedTuple):
    """A run in a preview. `started_at` tells it from a later run that reuses its id."""

    started_at: int
    starter: str
    identity: object


class SelectedPage(NamedTuple):
    """The runs that the preview has found from the cursor `below` down to the cursor `low`."""

    below: int | None
    low: int | None
    run_ids: list[str]


@define
class RunSelection:
    """The runs of a preview by id, newest first.

    Attributes:
        counts: Their number by flow, display status and error type.
        ended_before: The time just after the last of them ended (Unix ms), or 0.
        below: The cursor from which a partial selection continues, or None if it is complete.
    """

    action: BulkAction
    query: RunQuery
    runs: dict[str, SelectedRun] = Factory(dict)
    pages: list[SelectedPage] = Factory(list)
    counts: Counter[tuple[str, str, str]] = Factory(Counter)
    ended_before: int = 0
    below: int | None = None


async def select_runs(
    reader: RunReader, action: BulkAction, query: RunQuery, below: int | None = None, max_pages: int | None = None
) -> RunSelection:
    """Find the runs that match a query and that an action applies to, from the cursor `below` on."""
    query = evolve(query, where=combine_filters(action.condition, query.where), live=action.live)
    selection = RunSelection(action, query, below=below)
    while len(selection.pages) != max_pages:
        page = await reader.find_page(query, PAGE_SIZE, selection.below)
        runs = [run for run in page.runs if await action.accepts(reader, run)]
        for run in runs:
            selection.runs[run.run_id] = SelectedRun(run.started_at, run.starter, action.identity(run))
            selection.counts[run.name, run.label, run.error_type] += 1
            if run.ended_at is not None:
                selection.ended_before = max(selection.ended_before, run.ended_at + 1)
        selection.pages.append(SelectedPage(selection.below, page.below, [run.run_id for run in runs]))
        selection.below = page.below
        if page.below is None:
            break
    return selection


def _waves(selection: RunSelection) -> dict[str, int]:
    """Return for each run how many generations of selected relatives go before it. A starter is the older run."""
    waves: dict[str, int] = {}
    if selection.action.winds_down:
        for run_id, run in reversed(selection.runs.items()):
            waves[run_id] = waves.get(run.starter, -1) + 1
        return waves
    for run_id, run in selection.runs.items():
        wave = waves.setdefault(run_id, 0)
        waves[run.starter] = max(waves.get(run.starter, 0), wave + 1)
    return waves


class BulkOperation:
    """The application of an action to its selection. After a lost connection, `apply` continues with the rest."""

    def __init__(self, selection: RunSelection) -> None:
        self._selection = selection
        self._action = selection.action
        self._remaining = dict(selection.runs)
        self._waves = _waves(selection)
        # The runs that it has acted on, except those whose steps run on the workers of an app.
        self._local_runs: list[str] = []
        self._has_acted = False
        self._rest_seconds = 0.0
        # The runs whose request got no response, because of an interruption or a lost connection.
        self._unconfirmed: set[str] = set()

    @property
    def may_have_done_more(self) -> bool:
        """True if it may have acted on runs that it has not reported as done."""
        return bool(self._unconfirmed)

    async def apply(self, service: Service, report: Callable[[RunResult], None], *, was_stopped: bool = False) -> None:
        """Act on the runs, and report each once. Raises only errors that would repeat for every run.

        `was_stopped` means that no process was running the runs at the time of the preview.
        """
        query = self._selection.query
        if was_stopped and query.live:
            # Merely opening their directory changes the statuses that filters see.
            query = evolve(query, where=None)
        order = 1 if self._action.winds_down else -1
        by_wave = defaultdict[int, list[RunSummary]](list)
        for page in self._selection.pages[::order]:
            for run in (await self._match_again(service, query, page))[::order]:
                by_wave[self._waves[run.run_id]].append(run)
            await self._apply_in_rounds(service, by_wave.pop(0, []), report)
        for wave in sorted(by_wave):
            await self._apply_in_rounds(service, by_wave[wave], report)
        for run_id in self._remaining:
            report(RunResult(run_id, SKIPPED))
        self._remaining.clear()

    async def wait_for_local_runs(self, service: Service) -> list[RunSummary]:
        """Wait until the runs that it has continued outside apps have finished or need a user, and return them."""
        runs = []
        for run_id in self._local_runs if self._action.continues_runs else ():
            with suppress(UnknownRun):
                run = await service.summary(run_id)
                while run.status not in FINAL and run.waiting is None and not run.paused:
                    await trio.sleep(POLL_SECONDS)
                    run = await service.summary(run_id)
                runs.append(run)
        return runs

    async def _match_again(self, service: Service, query: RunQuery, page: SelectedPage) -> list[RunSummary]:
        """Return the remaining runs of a page that still match and are unchanged, newest first."""
        missing = {run_id for run_id in page.run_ids if run_id in self._remaining}
        runs = []
        below = page.below
        while missing:
            current = await service.find_page(query, PAGE_SIZE, below)
            runs += [run for run in current.runs if run.run_id in missing and self._is_unchanged(run)]
            missing.difference_update(run.run_id for run in current.runs)
            below = current.below
            if below is None or below <= (page.low or 0):
                break
        return runs

    def _is_unchanged(self, run: RunSummary) -> bool:
        selected = self._selection.runs[run.run_id]
        return (selected.started_at, selected.identity) == (run.started_at, self._action.identity(run))

    async def _apply_in_rounds(
        self, service: Service, runs: Sequence[RunSummary], report: Callable[[RunResult], None]
    ) -> None:
        for start in range(0, len(runs), ROUND_SIZE):
            await trio.sleep(self._rest_seconds)
            started_at = trio.current_time()
            await self._apply_round(service, runs[start : start + ROUND_SIZE], report)
            self._rest_seconds = min(trio.current_time() - started_at, MAX_REST_SECONDS)

    async def _apply_round(
        self, service: Service, runs: Sequence[RunSummary], report: Callable[[RunResult], None]
    ) -> None:
        errors: list[GraftError] = []
        results: dict[str, RunResult] = {}
        denials: dict[str, Denied] = {}

        def settle(result: RunResult) -> None:
            del self._remaining[result.run_id]
            report(result)

        async def apply_to(run: RunSummary) -> None:
            try:
                results[run.run_id] = await self._apply_to(service, run)
            except Denied as error:
                denials[run.run_id] = error
            except GraftError as error:
                errors.append(error)

        try:
            async with trio.open_nursery() as nursery:
                for run in runs:
                    nursery.start_soon(apply_to, run)
        finally:
            # Even an interrupted round reports what it has done.
            for run in runs:
                if (result := results.get(run.run_id)) is not None:
                    self._has_acted = True
                    if result.outcome == DONE and not run.app:
                        self._local_runs.append(run.run_id)
                    if result.outcome == DONE:
                        self._unconfirmed.discard(run.run_id)
                    settle(result)
                elif run.run_id not in denials:
                    self._unconfirmed.add(run.run_id)
        if errors:
            # The caller reconnects after `Unreachable`, which it would not recognize in a group.
            raise errors[0]
        for run_id, denial in denials.items():
            if not self._has_acted:
                # The caller lacks the role, as opposed to the right to some of the runs.
                raise denial
            settle(RunResult(run_id, REFUSED, denial))

    async def _apply_to(self, service: Service, run: RunSummary) -> RunResult:
        try:
            return await self._action.apply(service, run)
        except UsageError as error:
            refusal = error
        with suppress(UnknownRun):
            current = await service.summary(run.run_id)
            if self._is_unchanged(current) and await self._action.accepts(service, current):
                return RunResult(run.run_id, REFUSED, refusal)
        return RunResult(run.run_id, SKIPPED)
