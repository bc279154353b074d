"""One execution of an async flow's function: its coroutine, and how far that has read the journal.

Events are delivered one at a time, in the journal's order, and the loop runs until it is idle after each. So the
coroutine cannot tell how they were batched, or whether it is live or replaying. This is also why a race keeps its
winner: the call whose `finish` comes first in the journal wakes its branch first, in every execution.

The calls that the function makes are *unrecorded* until the journal lists them, and an activation reports whichever are
unrecorded when it reaches the end of the journal. That one rule covers the first execution, a replay, and an activation
whose outcome was lost.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import Context
from functools import partial

from msgspec.structs import replace

from graft.async_flows import interpreter, reports
from graft.async_flows.current import running
from graft.async_flows.events import EventDecoder
from graft.async_flows.flow_run import Ending, FlowRun
from graft.async_flows.guards import guarding
from graft.async_flows.loop import IN_A_TASK
from graft.async_flows.parking import ParkingObserver
from graft.async_flows.pending import LoopTimer
from graft.async_flows.rehearsal import RehearsalStopped
from graft.async_flows.replay.check import ReplayCheck
from graft.async_flows.replay.divergence import Diverged, InvalidOptions, SendStopped
from graft.async_flows.reports import Report
from graft.async_flows.services import Services
from graft.async_flows.specs import Closure
from graft.async_flows.step_loop import StepLoop
from graft.async_flows.values.conversions import CoroutineOutdated
from graft.errors import GraftError
from graft.plan.calls import Activation, JournalPage, PageEntry, Parking
from graft.statuses import BAD, NO_ANSWER
from graft_dsl.python.steps import FlowFunction


class Execution:
    """A coroutine of an async flow. Its methods block, and must not be called concurrently.

    Call `close` instead of dropping it. Otherwise the garbage collector would run the function's `finally` blocks
    outside the flow, where calling a task runs its code. Until then it is never freed.
    """

    def __init__(self, flow: FlowFunction, page: JournalPage, services: Services, context: Context) -> None:
        # These three identify the journal. The seed also tells whether another execution has chosen it meanwhile.
        self._epoch = page.epoch
        self._identity = page.identity
        self._seed = page.seed or services.new_seed()

        # The number of the journal's entries that it has read. `loop.position` counts only the events among them.
        self._consumed = 0

        # The `JournalPage.prediction` of the last page that it has read, which the next page must confirm.
        self._prediction = 0

        # It has read a `stop` entry, even if the function had ended by then.
        self._is_cancelled = False

        self._is_live_check = page.is_rehearsal

        # The context in which the flow's code runs. Each of its tasks starts with a copy.
        self._context = context

        self.loop = StepLoop(self._seed, services, frozenset(flow.params), page)
        self._run = FlowRun(self.loop, flow.function)
        if flow.error_policy.parks:
            self.loop.parking = ParkingObserver(flow.error_policy.fail_on)
        self._events = EventDecoder(self.loop)
        self._check = ReplayCheck(self.loop, self._run, is_upgrade=page.is_upgrade)

        context.run(running.set, self.loop)
        interpreter.keep_alive(self)

    def can_continue(self, page: JournalPage) -> bool:
        """Return whether a page is from the journal that this has been reading."""
        is_same_journal = page.epoch == self._epoch and page.identity == self._identity
        if not is_same_journal or self._is_mispredicted(page):
            return False
        return page.seed in (0, self._seed) and self.loop.patches.agree_with(page)

    def _is_mispredicted(self, page: JournalPage) -> bool:
        return self._prediction not in (0, page.confirmed)

    def activate(self, page: JournalPage) -> Report:
        """Read a page, and report what the function does next.

        Raises Diverged or CoroutineOutdated, after which it must be closed, and the errors of its `Services`, after
        which it can continue.
        """
        other_releases = self._check.other_releases
        if page.start == other_releases.next_removed:
            other_releases.read_removed(page)
        self._read_page(page, until=lambda: False)
        if self._consumed < page.length:
            return Report("suspended", self._page_request(self._consumed))
        if page.has_removed and other_releases.next_removed is not None:
            return Report("suspended", self._page_request(other_releases.next_removed))

        loop = self.loop
        loop.services.set_replaying(False)
        # After a retry, the function is expected to make the removed calls again, for events that it has seen.
        if not page.is_rewound:
            self._check.check_nothing_is_new()
        if page.has_removed:
            other_releases.check_approvals(is_rewound=page.is_rewound)
            other_releases.find_repeats()
        if page.is_upgrade:
            self._check.check_sleeps_are_unchanged()
        return self._report(page)

    def find_closure(self, page: JournalPage, ordinal: int) -> Closure | Activation | None:
        """Read a page up to the call of an inline step, and return its closure.

        The result is a request for the next page if the call is not in this one, and None if the step has finished.
        Raises the same errors as `activate`.
        """
        recorded = self.loop.calls.recorded
        self._read_page(page, until=lambda: ordinal in recorded)
        call = recorded.get(ordinal)
        if call is not None and not isinstance(call, LoopTimer):
            return call.spec.closure
        if self._consumed < page.length:
            return self._page_request(self._consumed)
        return None

    # Reading the journal

    def _read_page(self, page: JournalPage, until: Callable[[], bool]) -> None:
        if self._is_mispredicted(page):
            # A predicted activation has run since `can_continue` was asked about this page.
            raise CoroutineOutdated
        self._prediction = page.prediction
        self.loop.seen = page.seen
        self.loop.patches.update(page)
        if page.start > self._consumed:
            # The page was made for a cached coroutine that has read further than this one.
            return
        try:
            with self.loop.running():
                self._read_entries(page, until)
        except Diverged as error:
            # The entry is still unread. The page that is requested next starts with it, and has its details.
            if not (error.needs_details and page.offers_details):
                raise

    def _read_entries(self, page: JournalPage, until: Callable[[], bool]) -> None:
        for entry in page.entries[self._consumed - page.start :]:
            if entry.kind != "call":
                self._check.match_deferred_calls()
            if until():
                return
            self._read(entry)
            self._consumed += 1
        if self._consumed >= page.length:
            self._check.match_deferred_calls()

    def _read(self, entry: PageEntry) -> None:
        self._is_cancelled |= entry.kind == "stop"
        if entry.kind == "call":
            self._check.match_call(entry)
        elif entry.kind == "cancel":
            self._check.match_cancellation(entry)
        elif entry.kind == "convert":
            self._events.conversions.confirm(entry.ordinal, entry.converted)
        elif entry.kind == "patch":
            # The page's header has the answer.
            pass
        elif self._run.ended_at:
            # The function has ended, and has no use for the event.
            self.loop.position += 1
        else:
            self._deliver(entry)

    def _deliver(self, entry: PageEntry) -> None:
        """Deliver an event, and run the flow's code until every branch is blocked again."""
        loop = self.loop
        # Decoding may fail, and is then repeated by a later activation. So the position advances only after it.
        wake = self._decode(entry)
        loop.reactions.discard(loop.seen)
        loop.position += 1
        loop.services.set_replaying(not loop.is_live)
        loop.now = max(loop.now, (entry.number - loop.started_at) / 1000)
        loop.randomness.apply_salt(entry.salt)
        if loop.parking is not None and entry.kind == "finish":
            self._observe_finish(loop.parking, entry)
        self._context.run(wake)
        loop.accept_wakeups()
        self._context.run(self._run.run_until_idle)
        if self._is_live_check and loop.rehearsal is not None and loop.rehearsal.prevented:
            # A worker would continue, so the rest of the history must not be judged by this failure.
            raise RehearsalStopped(loop.rehearsal.prevented, hint=IN_A_TASK)

    def _observe_finish(self, observer: ParkingObserver, entry: PageEntry) -> None:
        loop = self.loop
        call = loop.calls.recorded.get(entry.ordinal)
        if call is None or call.started.is_timeout:
            return
        if entry.status in BAD and not isinstance(call, LoopTimer) and call.spec.is_wait:
            observer.note_refusal(loop.position)
        elif (entry.request_id or entry.signal is not None) and not call.cancelled_at:
            observer.note_message(call.ordinal, loop.position, loop.reactions.fields)
        elif entry.reason != NO_ANSWER:
            # The end of a cancelled call follows from its cancellation, as when a message wins a race.
            observer.note_outcome(call.cancelled_at or call.started.cause, loop.position)

    def _decode(self, entry: PageEntry) -> Callable[[], None]:
        """Decode an event, and return the function that passes it to the flow."""
        loop = self.loop
        if entry.kind == "start":
            loop.history_version = entry.ordinal
            loop.started_at = entry.number
            return partial(self._run.start, self._events.params(entry))
        if entry.kind == "stop":
            return self._run.stop
        call = loop.calls.recorded.get(entry.ordinal)
        if call is None:
            # This is a timer that fired just as the flow cancelled it.
            return lambda: None
        if isinstance(call, LoopTimer):
            return partial(loop.fire_timer, call)
        self._check.check_finish(call, entry)
        return partial(loop.finish_call, call, self._events.outcome(call, entry))

    # Reporting

    def _page_request(self, start: int) -> Activation:
        return Activation(self._epoch, start, needs_page=True)

    def _report(self, page: JournalPage) -> Report:
        loop = self.loop
        header = Activation(self._epoch, self._consumed, seed=self._seed)
        if page.is_trial:
            header = replace(header, unpatched=loop.patches.unpatched())
        loop.reactions.discard(loop.seen)
        limit = loop.reactions.limit(loop.position)
        # A function that has ended still suspends while it has more replies than one activation can carry.
        if not self._run.ended_at or limit < self._run.ended_at:
            try:
                return reports.suspend(header, loop, self._run, self._events.conversions, limit)
            except GraftError as error:
                loop.fatal_error = error
        if isinstance(loop.fatal_error, SendStopped) and self._is_cancelled:
            # The engine parks no flow that is being cancelled. It would fail it, and with it the flow that awaits it.
            loop.services.warn(f"{loop.fatal_error.message}; the rest of its cleanup was skipped; {IN_A_TASK}")
            return reports.finish(header, loop, Ending("cancelled"))
        if isinstance(loop.fatal_error, (InvalidOptions, SendStopped)):
            raise loop.fatal_error
        # Only the warnings of the last activation appear in the run's summary, so this one is repeated.
        if failure := self._run.describe_failed_task():
            loop.services.warn(f"{failure}, and the flow has never awaited it")
        ending = self._run.ending()
        report = reports.finish(header, loop, ending)
        return report._replace(parking=self._parking(ending.error)) if page.may_park else report

    def _parking(self, error: BaseException | None) -> Parking | None:
        """Return the request to park the run, unless the end of the function should end that too."""
        loop = self.loop
        if loop.parking is None or (error is not None and loop.parking.is_deliberate(error)):
            return None
        ended_at = self._run.ended_at or loop.position
        return loop.parking.describe(error, ended_at, loop.seen, loop.reactions.fields, has_unwound=not loop.tasks)

    # Eviction

    @property
    def has_tasks(self) -> bool:
        """True while closing it would run user code."""
        return bool(self.loop.tasks)

    def close(self) -> None:
        """Unwind the coroutine, without any effect on the run.

        Its `finally` blocks run, and their output is discarded. A step that they await does not start: it blocks, and
        is cancelled in the next round (`FlowRun.drain`). A coroutine that outlasts all rounds is never freed.
        Their own effects are refused, as `graft.async_flows.guards` describes.
        """
        self.loop.is_draining = True
        self.loop.services.set_replaying(True)
        with self.loop.running(), guarding(self.loop):
            self._context.run(self._run.drain)
        if not self.has_tasks:
            self.release()

    def release(self) -> None:
        """Let an execution without tasks be freed."""
        assert not self.has_tasks, "its `finally` blocks would run outside the flow"
        self._run.release()
        self.loop.release()
        del self._context
        del self._check
        interpreter.allow_freeing(self)
