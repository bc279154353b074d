"""Reads of a run's published state, replies and stream. They run no user code."""

from __future__ import annotations

from collections.abc import Set
from typing import Final

import msgspec

from graft.api.interaction import PublishedView, ReplyView, StreamItem, StreamPage
from graft.engine.calls import history_of
from graft.engine.driver.state.interaction import (
    published_fields,
    receiver_of,
    stored_reply,
    stored_request,
    stream_rows,
)
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.operations.expiry import EXPIRED
from graft.engine.operations.interaction import request_number
from graft.engine.records import Run, canonical_json
from graft.errors import RunConflict
from graft.namespaces import unqualified
from graft.plan.defaults import without_marks
from graft.statuses import FINAL, REQUEST_PREFIX

MAX_PAGE_ITEMS: Final = 1000
MAX_PAGE_BYTES: Final = 1 << 20  # may be exceeded by one row


class InteractionReader:
    """A reader that takes stored run ids. Its methods raise UnknownRun."""

    def __init__(self, view: StateView, values: Values) -> None:
        self._view, self._values = view, values

    def run(self, run_id: str) -> Run:
        """Return the record of a run, which for a live one is the engine's own."""
        if (no := self._view.run_no(run_id)) is None:
            raise self._view.unknown_run(f"there is no run {unqualified(run_id)}")
        return self._values.run(no)

    def published(self, run_id: str, messages: Set[int]) -> PublishedView:
        """Return the state, and whether it is behind the run's start or any of `messages` (see `unseen_messages`)."""
        run = self.run(run_id)
        fields = {name: msgspec.json.decode(value) for name, value in published_fields(self._view, run.no).items()}
        return PublishedView(fields, run.published, run.status in FINAL, bool(self._lagging(run, messages)))

    def unseen_messages(self, run_id: str) -> set[int]:
        """Return the numbers of the signals and requests that a run has accepted, and no async flow has reacted to."""
        run = self.run(run_id)
        numbers = {answer.number for answer in run.buffered_answers}
        for scope in self._values.async_scopes(run.no) if run.status not in FINAL else ():
            numbers.update(receipt.number for receipt in history_of(scope).receipts)
        return numbers

    def is_reacting(self, run_id: str, messages: Set[int]) -> bool:
        """Return whether a flow is behind, and will catch up without anyone's help."""
        run = self.run(run_id)
        return not run.paused and any(status != "waiting" for status in self._lagging(run, messages))

    def is_validating(self, run_id: str, number: int) -> bool:
        """Return whether a flow is about to check a signal against a type that may have Python validators."""
        for scope in self._values.async_scopes(self.run(run_id).no):
            for receipt in history_of(scope).receipts:
                if receipt.number == number:
                    returns = self._values.paths.node(scope, receipt.ordinal).returns
                    return returns is not None and self.is_reacting(run_id, {number})
        return False

    def _lagging(self, run: Run, messages: Set[int]) -> list[str]:
        """Return the status of each flow function that has yet to react to its start or to one of `messages`.

        A suspended function has reacted to all that it waits for, so the messages that remain buffered do not count.
        """
        statuses = []
        for scope in self._values.async_scopes(run.no) if run.status not in FINAL else ():
            history = history_of(scope)
            function = self._values.step(run.no, scope.no, self._values.graph(scope).body[-1])
            if function is not None and (function.is_suspended or function.status in FINAL):
                continue
            unseen = {receipt.number for receipt in history.receipts}
            unseen.update(answer.number for answer in run.buffered_answers)
            if not history.seen or not unseen.isdisjoint(messages):
                statuses.append("pending" if function is None else function.status)
        return statuses

    def stream_page(self, run_id: str, after: int) -> StreamPage:
        """Return the next items of a run's stream. Raises RunConflict if they have expired, unless `after` is 0."""
        run, items, size = self.run(run_id), list[StreamItem](), 0
        for row in stream_rows(self._view, run.no, after) if run.streamed > after else ():
            chunks = [None] if row.data is None else msgspec.json.decode(row.data)
            kind, first = "reset" if row.data is None else "chunk", row.end - len(chunks) + 1
            if not row.path or (not items and first > after + 1):
                return _page_after_expiry(run, after, first - 1 if row.path else row.end)
            offsets = range(max(first, after + 1), row.end + 1)[: MAX_PAGE_ITEMS - len(items)]
            items += (StreamItem(offset, kind, row.path, row.attempt, chunks[offset - first]) for offset in offsets)
            size += len(row.data or b"")
            if len(items) == MAX_PAGE_ITEMS or size >= MAX_PAGE_BYTES or row.end >= run.streamed:
                break
        return StreamPage(tuple(items), run.streamed, run.status in FINAL and after + len(items) >= run.streamed)

    def recipient(self, run: Run, id: str) -> Run:
        """Return the run that now has a request which was sent to `run`. An unread one may have passed to another."""
        answer_id = REQUEST_PREFIX + id
        if not run.alias or self._view.answer(run.no, request_number(answer_id)) is not None:
            return run
        other = self._view.recipient(run.alias, answer_id)
        return run if other is None else self._values.run(other.no)

    def reply(self, run_id: str, id: str) -> ReplyView:
        """Return the outcome of a request so far. Raises RunConflict if the run has not accepted it."""
        run = self.recipient(self.run(run_id), id)
        run_id = run.id
        number = request_number(REQUEST_PREFIX + id)
        if (reply := stored_reply(self._view, run.no, number)) is not None:
            return ReplyView(reply[0], msgspec.json.decode(reply[1]))
        self._check_not_expired(run, id, number)
        if stored_request(self._view, run.no, number) is None:
            raise RunConflict(f"run {run_id} has no request with the id {id[:80]}")
        if any(answer.number == number for answer in run.passing):
            return ReplyView("pending")
        if run.status in FINAL:
            return ReplyView("unanswered", f"run {run_id} ended without replying to the request {id}: {run.status}")
        if self._has_live_receiver(run, number) or any(answer.number == number for answer in run.buffered_answers):
            return ReplyView("pending")
        problem = f"run {run_id} received the request {id}, but its flow ended or restarted without replying"
        return ReplyView("unanswered", problem)

    def _check_not_expired(self, run: Run, id: str, number: int) -> None:
        if self._view.answer(run.no, number) == EXPIRED:
            raise RunConflict(
                f"run {run.id} received the request {id[:80]} before it restarted, and the reply has expired",
                hint="it was not delivered again; raise `storage.retain_payloads_for` to retain replies for longer",
            )

    def _has_live_receiver(self, run: Run, number: int) -> bool:
        """Return whether a request is in the current history of an async flow that has not finished."""
        receiver = receiver_of(self._view, run.no, number)
        wait = None if receiver is None else self._values.step(run.no, *receiver)
        if wait is None or wait.answer != number or wait.earlier:
            return False
        scope = self._values.scope(run.no, wait.scope)
        if scope.history is None or scope.status == "ended" or wait.ordinal < scope.history.first:
            return False
        function = self._values.step(run.no, scope.no, self._values.graph(scope).body[-1])
        return function is None or function.status not in FINAL  # a retry creates it after its validators

    def check_is_repeat(self, run: Run, id: str, name: str, value: bytes) -> None:
        """Raise RunConflict unless the request that a run has accepted under an id has this name and JSON."""
        run = self.recipient(run, id)
        number = request_number(REQUEST_PREFIX + id)
        self._check_not_expired(run, id, number)
        earlier = self._view.answer(run.no, number) or b"null"
        is_same = earlier == value or _canonical(earlier) == _canonical(value)
        if not is_same or stored_request(self._view, run.no, number) != (REQUEST_PREFIX + name, REQUEST_PREFIX + id):
            problem = f"run {run.id} already has a different request with the id {id}"
            raise RunConflict(problem, hint="use a new id for each request")


def _page_after_expiry(run: Run, after: int, expired_to: int) -> StreamPage:
    """Return the reset that stands for the expired items, or raise RunConflict if the reader has some of them.

    The reset is alone in its page. An older client, which counts items, then gets the error instead of duplicates.
    """
    if after:
        raise RunConflict(
            f"the stream of run {run.id} has expired up to offset {expired_to}, so it cannot resume after {after}",
            hint=f"read it after offset {expired_to}, or from the start",
        )
    is_last = run.status in FINAL and expired_to >= run.streamed
    return StreamPage((StreamItem(expired_to, "reset", "", 0),), run.streamed, is_last)


def _canonical(data: bytes) -> bytes:
    return canonical_json(without_marks(msgspec.json.decode(data)))
