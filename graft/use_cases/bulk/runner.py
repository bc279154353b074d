"""The selection of many runs by a query, and the application of one action to them (`graft.use_cases.bulk.actions`).

The query is read twice, a page at a time: for the preview, and again just before each page is acted on. A run is acted
on only if it matches both times, and at most once. That spares the runs that have started or failed since the preview,
and those that have moved on, such as a queued job that is running by now.

Requests go in rounds, and after each round the member is left to its other work for as long as the round took. A fixed
rate was rejected because it would suit only one machine. A job on the server was rejected because it would need
replicated state of its own, whereas the runs themselves show what is left to do after an interruption.

The engine refuses to retry a run whose concurrency key is held. Such runs form a line for each key here, and only the
first of a line is tried again, once the holder has finished.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict, deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

import trio
from attrs import Factory, define, evolve, frozen

from graft.api.protocol import RunReader, Service
from graft.api.run_query import RunQuery, combine_filters
from graft.api.runs import RunSummary
from graft.errors import Denied, ErrorCode, GraftError, RunConflict, UnknownRun, UsageError
from graft.reasons import parse_reason
from graft.statuses import FINAL

PAGE_SIZE: Final = 200
ROUND_SIZE: Final = 32
"""The number of requests in flight, which share log writes."""
MAX_REST_SECONDS: Final = 1.0  # A round may have been slow only because of an election.
POLL_SECONDS: Final = 0.05
KEY_POLLS: Final = 20
"""The number of polls of a key's holder before the next try. A step, or another holder, may free the key sooner."""

# Members of all releases name the holder only in the text of the refusal.
_HELD_KEY: Final = re.compile(r"run (?P<holder>\S+)(?: and \d+ more)? has the key `(?P<key>.*)`")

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
        check: Raises the UsageError with which a run would be refused, as far as a preview can tell.
        condition: An expression that is added to the user's query.
        live: True if it applies to unfinished runs, and False if to finished ones.
        identity: Returns the facts about a run that must be the same as in the preview.
        winds_down: True to take the newest runs first, so that the slots and keys of older ones do not pass to runs
            that are about to be stopped. A child then goes after its parent, which would otherwise handle the child's
            end as a failure, and might replace it. False reverses both orders, so that runs keep their turns.
        continues_runs: True if the runs have steps to execute afterwards.
        needs_process: True if it is useless unless another process is running the runs.
        ends_delays: True if a run that was cancelled during its delay starts at once.
        consequence: What it means for the runs, if the verb leaves that open.
        preview_note: A remark on the runs in a preview that it may refuse.
        refusal_note: What becomes of the runs that it has refused.
    """

    verb: str
    progressive: str
    participle: str
    apply: Callable[[Service, RunSummary], Awaitable[RunResult]]
    accepts: Callable[[RunReader, RunSummary], Awaitable[bool]]
    check: Callable[[RunReader, str], Awaitable[None]] | None = None
    condition: Any = None
    live: bool = True
    identity: Callable[[RunSummary], object] = lambda run: None
    winds_down: bool = False
    continues_runs: bool = False
    needs_process: bool = False
    ends_delays: bool = False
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
        cancelled: The ids of those that were cancelled.
        ended_before: The time just after the last of them ended (Unix ms), or 0.
        has_unfinished: True if some of them have not ended.
        below: The cursor from which a partial selection continues, or None if it is complete.
    """

    action: BulkAction
    query: RunQuery
    runs: dict[str, SelectedRun] = Factory(dict)
    pages: list[SelectedPage] = Factory(list)
    counts: Counter[tuple[str, str, str]] = Factory(Counter)
    cancelled: list[str] = Factory(list)
    ended_before: int = 0
    has_unfinished: bool = False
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
            if run.status == "cancelled":
                selection.cancelled.append(run.run_id)
            selection.has_unfinished |= run.ended_at is None
            if run.ended_at is not None:
                selection.ended_before = max(selection.ended_before, run.ended_at + 1)
        selection.pages.append(SelectedPage(selection.below, page.below, [run.run_id for run in runs]))
        selection.below = page.below
        if page.below is None:
            break
    return selection


async def count_early_starts(reader: RunReader, selection: RunSelection) -> int:
    """Return the number of runs that the action would start before the end of their delay."""
    count = 0
    for run_id in selection.cancelled if selection.action.ends_delays else ():
        # Only the history of a finished run still has its due time.
        with suppress(UnknownRun):
            async with aclosing(reader.event_pages(run_id)) as pages:
                events = [event for event in await anext(pages, ()) if event.what in ("queued", "running")]
            if events and (due := parse_reason(events[-1].reason).due) is not None:
                count += due > datetime.now(UTC)
    return count


def _can_progress(run: RunSummary) -> bool:
    return run.status not in FINAL and run.waiting is None and not run.paused


async def awaits_key(reader: RunReader, result: RunResult) -> bool:
    """Return whether a run was refused because of a key whose holder needs no user."""
    if (held := _held_key(result)) is None:
        return False
    try:
        holder = await reader.summary(held["holder"])
    except UnknownRun:
        return False
    return holder.status in FINAL or _can_progress(holder)


def _held_key(result: RunResult) -> re.Match[str] | None:
    """Return the `key` and its `holder`, if that is why a run was refused."""
    if not isinstance(result.error, RunConflict) or result.error.code != ErrorCode.KEY_HELD:
        return None
    return _HELD_KEY.search(result.error.message)


@define
class _KeyLine:
    """The runs that wait for one concurrency key, and the number of polls of its `holder` since the last try."""

    holder: str = ""
    runs: deque[RunSummary] = Factory(deque)
    polls: int = 0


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
    """The application of an action to its selection. After a lost connection, `apply` continues with the rest.

    With `on_wait`, runs wait for their concurrency keys instead of being refused. It gets the number of such runs.
    """

    def __init__(self, selection: RunSelection, on_wait: Callable[[int], None] | None = None) -> None:
        self._on_wait = on_wait
        self._lines = defaultdict[str, _KeyLine](_KeyLine)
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
        self._lines.clear()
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
        await self._apply_in_turn(service, report)
        for wave in sorted(by_wave):
            await self._apply_in_rounds(service, by_wave[wave], report)
            await self._apply_in_turn(service, report)
        for run_id in self._remaining:
            report(RunResult(run_id, SKIPPED))
        self._remaining.clear()

    async def wait_for_local_runs(self, service: Service) -> list[RunSummary]:
        """Wait until the runs that it has continued outside apps have finished or need a user, and return them."""
        runs = []
        for run_id in self._local_runs if self._action.continues_runs else ():
            with suppress(UnknownRun):
                run = await service.summary(run_id)
                while _can_progress(run):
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

    async def _apply_in_turn(self, service: Service, report: Callable[[RunResult], None]) -> None:
        """Act on the runs that wait for keys, as those become free."""
        if self._lines and self._on_wait is not None:
            self._on_wait(sum(len(line.runs) for line in self._lines.values()))
        while self._lines:
            await trio.sleep(POLL_SECONDS)
            for key, line in list(self._lines.items()):
                line.polls += 1
                with suppress(UnknownRun):
                    if line.polls < KEY_POLLS and _can_progress(await service.summary(line.holder)):
                        continue
                line.polls = 0
                while line.runs:
                    run = line.runs.popleft()
                    await self._apply_round(service, [run], report)
                    if line.runs and line.runs[-1] is run:
                        line.runs.rotate()  # It has joined the line again, and keeps its turn.
                        break
                else:
                    del self._lines[key]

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
        """Act on runs concurrently. Errors are collected, so that one of them does not cancel the other requests."""
        errors: list[GraftError] = []
        results: dict[str, RunResult] = {}
        denials: dict[str, Denied] = {}
        waiting: set[str] = set()

        def settle(result: RunResult) -> None:
            del self._remaining[result.run_id]
            report(result)

        async def apply_to(run: RunSummary) -> None:
            try:
                results[run.run_id] = await self._apply_to(service, run)
                if self._on_wait is not None and await awaits_key(service, results[run.run_id]):
                    waiting.add(run.run_id)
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
                    if run.run_id in waiting and (held := _held_key(result)) is not None:
                        line = self._lines[held["key"]]
                        line.holder = held["holder"]
                        line.runs.append(run)
                        continue
                    if result.outcome == DONE and not run.app:
                        self._local_runs.append(run.run_id)
                    if result.outcome == DONE:
                        self._unconfirmed.discard(run.run_id)
                    settle(result)
                elif run.run_id not in denials:  # Its request may have taken effect without a response.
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
