"""A run's published state, replies and stream, and the waits for them.

The service has one bounded long poll for each. A lost response therefore costs only a repeated read, and a slow reader
holds nothing on the member. The functions here repeat those polls, for every front end.
"""

from __future__ import annotations

from typing import Any, Final, Protocol

from attrs import frozen

from graft.errors import RequestRejected, RunConflict, UsageError

WAIT_SECONDS: Final = 5.0  # of one poll, after which a client checks that its member is still up to date
MAX_WAIT_SECONDS: Final = 60.0
REACTION_SECONDS: Final = 5.0  # that a plain read of the state waits for a flow that is behind
MAX_OFFSET: Final = 1 << 62


@frozen
class PublishedView:
    """The state that a run has published.

    Attributes:
        version: Increases whenever the flow has published. It is 0 before that.
        is_finished: True if the run has finished, so that the state no longer changes.
        is_behind: True if the flow has yet to react to its start, or to a message that it was given before this read.
    """

    fields: dict[str, Any]
    version: int
    is_finished: bool
    is_behind: bool = False


class PublishedState(dict[str, Any]):
    """The fields that a run has published, as a dict of JSON values.

    Attributes:
        version: Increases whenever the flow has published, and is 0 before. Pass it as `after` to wait for a change.
        is_finished: True if the run has finished, so that the state no longer changes.
        is_behind: True if the flow has yet to react to its start, or to a message that it was given before this read.
    """

    version = 0
    is_finished = False
    is_behind = False


def to_state(view: PublishedView) -> PublishedState:
    state = PublishedState(view.fields)
    state.version = view.version
    state.is_finished = view.is_finished
    state.is_behind = view.is_behind
    return state


@frozen
class ReplyView:
    """The outcome of a request so far.

    Attributes:
        status: `pending`, `replied`, `rejected` by the flow, `invalid` for its type, or `unanswered` by a flow that
            has ended or restarted.
        value: The reply, or the reason why there is none.
    """

    status: str
    value: Any = None

    def result(self) -> Any:
        """Return the reply of a request that is not pending. Raises RequestRejected, UsageError or RunConflict."""
        if self.status == "replied":
            return self.value
        raise {"rejected": RequestRejected, "invalid": UsageError}.get(self.status, RunConflict)(str(self.value))


@frozen
class StreamItem:
    """An item of a run's stream.

    Attributes:
        offset: Its position in the run's stream, from 1. Pass it as `after` to resume.
        kind: `chunk`, or `reset` if the step runs again, so that its earlier chunks must be discarded.
        step: The path of the step. It is empty in the reset that stands for the expired start of a stream.
        attempt: The attempt that emitted the chunk. It is 0 in a reset.
        data: The chunk as JSON data. It is None in a reset.
    """

    offset: int
    kind: str
    step: str
    attempt: int
    data: Any = None


@frozen
class StreamPage:
    """Consecutive items of a stream.

    Attributes:
        end: The offset of the stream's latest item, which a long backlog puts beyond this page.
        is_last: True if the run has finished, and no item follows these.
    """

    items: tuple[StreamItem, ...]
    end: int
    is_last: bool

    def next_after(self, after: int) -> int:
        """Return the `after` for the next page, given the one that this page was read with."""
        return self.items[-1].offset if self.items else after


class _StateSource(Protocol):
    async def published(self, run_id: str, after: int = 0, wait_seconds: float = 0.0) -> PublishedView: ...


class _ReplySource(Protocol):
    async def reply(self, run_id: str, id: str, wait_seconds: float = 0.0) -> ReplyView: ...


def check_after(after: object) -> int:
    """Return a version or an offset. Raises UsageError."""
    if isinstance(after, bool) or not isinstance(after, int) or not 0 <= after <= MAX_OFFSET:
        raise UsageError(f"`after` must be a version or an offset from 0 up, not {after!r:.80}")
    return after


async def wait_for_state(source: _StateSource, run_id: str, after: int | None) -> PublishedView:
    """Return the state, once its version exceeds `after` or the run has finished."""
    if after is None:
        return await source.published(run_id)
    while True:
        view = await source.published(run_id, check_after(after), WAIT_SECONDS)
        if view.version > after or view.is_finished:
            return view


async def wait_for_reply(source: _ReplySource, run_id: str, id: str) -> ReplyView:
    while True:
        if (reply := await source.reply(run_id, id, WAIT_SECONDS)).status != "pending":
            return reply
