"""The handles of runs. `AsyncRun` has the implementation, and `Run` drives it without an event loop."""

from __future__ import annotations

import secrets
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import nullcontext, suppress
from datetime import UTC, datetime
from functools import cache, partial
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final, cast, overload
from uuid import UUID

from graft.api import operations
from graft.api.cancellation import submit_cancel
from graft.api.handles import AsyncHandle
from graft.api.interaction import PublishedState, ReplyView, StreamItem, StreamPage, check_after, to_state
from graft.api.repairs import OnStale, stale_policy
from graft.api.starts import Start, StartOutcome, nonce_of
from graft.errors import UnknownRun, UsageError
from graft.expressions.dataflow import uses_pickle
from graft.plan.durations import Duration, check_timeout
from graft.plan.tags import escape, has_tags
from graft.programs.results import ResultType
from graft.sdk.apps import apps_at, check_may_block
from graft.sdk.arguments import message_of
from graft.sdk.calls import outage_limit, request_limit, seconds_left, session_at
from graft.sdk.messages import Failure, Outputs, RunState
from graft.sdk.processes import notify
from graft.sdk.results import import_result_module, restore_exception
from graft.sdk.starting import send_start
from graft.sdk.transfers import transfer_space
from graft.sdk.waiters import BLOCKING, Waiter, complete, is_small_json
from graft.stored_names import keep_released_names
from graft.use_cases.flows.values import payload_store
from graft.usercode.replies import convert_reply, convert_state
from graft.utilities.safe_text import plain_text
from graft.values import Decoder
from graft.values.defaults import changed_fields
from graft.values.json_data import to_json

if TYPE_CHECKING:
    from graft.api.logs import LogLine
    from graft.api.runs import EventView
    from graft.programs.exceptions import RunFailed
    from graft.sdk.direct.sending import AwaitedRun
    from graft.sdk.loading import LoadedFlow
    from graft.sdk.session import CallerSession
    from graft.storage.blobs.buffers import Blobs
    from graft.use_cases.connections.location import Location


RELAY_SECONDS: Final = 30.0  # how long a handle waits for its start to leave the outbox


class AsyncRun[R = Any](AsyncHandle[R]):
    """A `Run` whose methods are coroutines, for asyncio and Trio. `astart` and `aget_run` return one.

    Cancelling a method does not cancel the run. It has the attributes `id` and `created` too.
    """

    def __init__(
        self, id: str, location: Location, flow: LoadedFlow | None, waiter: Waiter, *, is_app: bool = False
    ) -> None:
        self.id = id
        self.created: bool | None = None
        self._is_app = is_app
        self._generated_id = ""  # the id that its start has drawn for a new run, unless the caller has chosen one
        self._outbox_token = ""  # set until a start in a transaction is known to have been relayed
        # In a test whose worker has no relay, this relays the outbox instead.
        self._relay: Callable[[Waiter], Awaitable[None]] | None = None
        self._awaited: AwaitedRun | None = None  # set if the call that starts the run also waits for its result
        self._location, self._flow, self._waiter = location, flow, waiter
        self._printed: Counter[str] = Counter()  # log lines, by step
        self._since = datetime.now(UTC).isoformat(timespec="milliseconds")  # earlier ones are not shown

    def __repr__(self) -> str:
        return f"<graft.AsyncRun {self.id}>"

    @property
    def _session(self) -> CallerSession:
        return self._session_with(self._print)

    def _session_with(self, on_item: Callable[[Any], object]) -> CallerSession:
        return session_at(self._location, self._waiter, is_app=self._is_app, on_item=on_item)

    @property
    def _shows_log(self) -> bool:
        """False for an entered app, since the log records of its tasks have already reached this process's handlers."""
        return not (self._is_app and apps_at(self._location))

    async def _send_start(self, start: Start, uploads: Blobs) -> StartOutcome:
        return await send_start(self._waiter, self._location, start, uploads, self._awaited)

    def _check_may_wait(self) -> None:
        """Raise UsageError if waiting for this run would block the event loop that has to run its tasks."""
        if self._is_app and self._waiter is BLOCKING:
            check_may_block(self._location)

    async def _wait_for_relay(self, seconds: float | None = None) -> float | None:
        """Wait for a start that is in the outbox, and return what is left of a timeout.

        It asks for the token, because another run may have the id of a start that was rolled back or refused.
        """
        token = self._outbox_token
        if not token:
            return seconds
        started_at = time.monotonic()
        limit = RELAY_SECONDS if seconds is None else min(seconds, RELAY_SECONDS)
        if self._relay is not None:
            await self._relay(self._waiter)
            limit = 0
        run = await self._session.wait_for_token(token, limit)
        if run is None and self._relay is not None:
            problem = f"run {self.id} was enqueued in a transaction, and starts only when that commits"
            raise UsageError(problem, hint="use its handle after the `atomic` block; the log reports a refused start")
        if run is None:
            problem = f"run {self.id} has not arrived from the outbox in {limit:g} s"
            hint = (
                "it may have been refused: see `graft inbox`, and the reason in the column graft_outbox.error. "
                "Otherwise its transaction has not committed, or no worker is running"
            )
            if limit == seconds:
                raise TimeoutError(f"{problem}: {hint}")
            raise UnknownRun(f"{problem}, or has been removed since", hint=hint)
        self.id = run.run_id
        if self._generated_id:
            self.created = run.run_id == self._generated_id
        elif run.start_nonce:
            self.created = run.start_nonce == nonce_of(token)
        self._outbox_token = ""
        return None if seconds is None else max(0.0, round(started_at + seconds - time.monotonic(), 3))

    def _print(self, line: LogLine) -> None:
        self._printed[line.path] += 1
        if line.time >= self._since:
            notify(plain_text(f"[{line.path}] {line.text}"))

    async def result(self, timeout: Duration | None = None) -> R:  # noqa: ASYNC109 - shared with `Run`
        """Wait for the result. See `Run.result`."""
        seconds = check_timeout(timeout)
        with outage_limit(seconds):
            return cast("R", await self._result(seconds, resume=True))

    async def _result(self, seconds: float | None, *, resume: bool) -> Any:
        if seconds != 0:
            self._check_may_wait()
        seconds = await self._wait_for_relay(seconds)
        if self._awaited is not None and (outputs := self._awaited.outputs()) is not None:
            return await self._convert(outputs)
        printed = self._printed if self._shows_log else None
        with transfer_space(is_app=self._is_app) if self._location.is_remote else nullcontext() as downloads:
            outcome = await self._session.result(self.id, seconds, printed=printed, downloads=downloads, resume=resume)
            if isinstance(outcome, Failure):
                raise await self._waiter.compute(lambda: self._with_cause(outcome))
            return await self._convert(outcome)

    async def _convert(self, outputs: Outputs) -> Any:
        has_annotations = self._flow is not None and not self._flow.result_type.is_exact  # They may run validators.
        if not has_annotations and is_small_json(outputs.stored) and not has_tags(outputs.stored):
            return self._decode(outputs)
        return await self._waiter.compute(lambda: self._decode(outputs))

    def _decode(self, outputs: Outputs) -> Any:
        flow = self._flow
        pickle = outputs.uses_pickle
        if self._location.is_remote:  # only the caller's own flow can opt in to loading a server's pickles
            pickle = flow is not None and uses_pickle(flow.program.plan)
        decoder = Decoder(payload_store(outputs.payloads), pickle=pickle, importer=self._importer(outputs.base))
        return (flow.result_type if flow else ResultType.guess(outputs.stored)).restore(outputs.stored, decoder)

    def _with_cause(self, failure: Failure) -> RunFailed:
        # Stored exceptions contain no pickles, so this decoder refuses them whatever the flow allows.
        cause = restore_exception(failure.exception, Decoder(importer=self._importer(failure.base)))
        if cause is not None:
            failure.error.__cause__ = cause
        return failure.error

    def _importer(self, base: Path) -> Callable[[str], ModuleType]:
        """Return the importer of the classes of a run in `base`. A server cannot choose the directory."""
        if self._location.is_remote:
            base = self._flow.program.base if self._flow else Path.cwd()
        return cache(partial(import_result_module, base))

    async def status(self) -> str:
        """Return the current status. See `Run.status`."""
        await self._wait_for_relay()
        return await self._session.status(self.id)

    def events(self, *, follow: bool = False) -> AsyncIterator[EventView]:
        """Iterate over the history with `async for`. See `Run.events`."""
        if follow:
            self._check_may_wait()

        async def fetch(after: int) -> list[EventView]:
            await self._wait_for_relay()
            return await self._session.events(self.id, after, follow)

        return _Events(fetch)

    async def cancel(self, reason: str = "", *, missing_ok: bool = False) -> None:
        """Request cancellation. See `Run.cancel`."""
        # A start that is still in the outbox is not missing: its run is yet to come.
        await self._wait_for_relay()
        seen: list[RunState] = []
        session = self._session_with(seen.append)
        cancel = operations.Cancel(self.id, reason=reason)
        await submit_cancel(cancel, partial(session.cancel, seen=seen), session.summary, missing_ok=missing_ok)

    async def retry(self, step: str | None = None, *, force: bool = False, on_stale: OnStale | None = None) -> None:
        """Run failed steps again. See `Run.retry`."""
        await self._wait_for_relay()
        seen: list[RunState] = []
        program = self._flow.program if self._flow else None
        await self._session_with(seen.append).retry(self.id, step, program, force, stale_policy(on_stale), seen)

    async def approve(
        self, step: str | None = None, data: Any = None, *, reason: str = "", on_stale: OnStale | None = None
    ) -> None:
        """Grant an approval. See `Run.approve`."""
        data, path = to_json(data, "`data`"), await self._approval(step)
        await self._session.check_outputs(self.id, stale_policy(on_stale))
        await self._answer(operations.Approve(self.id, path, data, reason, secrets.token_hex(8)))

    async def reject(self, step: str | None = None, *, reason: str = "", force: bool = False) -> None:
        """Reject an approval, or the message that has parked the run. See `Run.reject`."""
        await self._answer(operations.Reject(self.id, await self._approval(step), reason, secrets.token_hex(8), force))

    async def _answer(self, answer: operations.Approve | operations.Reject) -> None:
        with suppress(UnknownRun):  # the steps of an async flow exist only once it has reached them
            await self._session.submit(answer)
            return
        self._check_may_wait()
        await self._session.wait_for_step(self.id, answer.path)
        await self._session.submit(answer)

    async def _approval(self, step: object) -> str:
        if step is not None and not isinstance(step, str):
            raise TypeError("`step` must be the name of a step; pass the fields of a form as `data`")
        if not step:
            self._check_may_wait()
        await self._wait_for_relay()
        return step or await self._session.pending_approval(self.id)

    async def signal(self, name: str | UUID, data: Any = None, *, id: str | None = None) -> None:
        """Send a signal. See `Run.signal`."""
        await self._wait_for_relay()
        payload = to_json(data, "`data`")
        id = id or secrets.token_hex(8)
        await self._session.submit(operations.Signal(self.id, name, payload, id, changed_fields=changed_fields(data)))

    @overload
    async def state(self, *, after: int | None = None, timeout: Duration | None = None) -> PublishedState: ...  # noqa: ASYNC109
    @overload
    async def state[T](self, *, after: int | None = None, timeout: Duration | None = None, returns: type[T]) -> T: ...  # noqa: ASYNC109
    @overload
    async def state(self, *, after: int | None = None, timeout: Duration | None = None, returns: Any = Any) -> Any: ...  # noqa: ASYNC109
    async def state(self, *, after: int | None = None, timeout: Duration | None = None, returns: Any = Any) -> Any:  # noqa: ASYNC109
        """Return the published state. See `Run.state`."""
        if after is not None:
            after = check_after(after)
            self._check_may_wait()
        seconds = check_timeout(timeout)
        with outage_limit(seconds):
            seconds = await self._wait_for_relay(seconds)
            view = await self._session.state(self.id, after, seconds)
        if returns is Any:
            return to_state(view)
        return convert_state(returns, escape(view.fields), Decoder(), run_id=self.id)

    @overload
    async def request[T](
        self,
        name: str,
        data: Any = None,
        *,
        id: str | None = None,
        timeout: Duration | None = None,  # noqa: ASYNC109 - shared with `Run`
        returns: type[T],
    ) -> T: ...
    @overload
    async def request(
        self,
        name: str,
        data: Any = None,
        *,
        id: str | None = None,
        timeout: Duration | None = None,  # noqa: ASYNC109 - shared with `Run`
        returns: Any = Any,
    ) -> Any: ...
    async def request(
        self,
        name: str,
        data: Any = None,
        *,
        id: str | None = None,
        timeout: Duration | None = None,  # noqa: ASYNC109 - shared with `Run`
        returns: Any = Any,
    ) -> Any:
        """Send a request, and return its reply. See `Run.request`."""
        message = message_of(name, data, id, is_request=True)
        self._check_may_wait()
        seconds = check_timeout(timeout)
        with request_limit(seconds, message.id):
            await self._wait_for_relay(seconds)
            request = operations.Request(
                self.id, message.name, message.data, message.id, changed_fields=message.changed_fields
            )
            await self._session.request(request)
            reply = await self._session.reply(self.id, request.id, seconds, seconds_left())
        return self._convert_reply(reply, name, returns)

    def _convert_reply(self, reply: ReplyView, name: str, returns: Any) -> Any:
        if returns is Any:
            return reply.result()
        return convert_reply(returns, escape(reply.result()), Decoder(), run_id=self.id, name=name)

    def stream(self, *, after: int = 0, follow: bool = True) -> AsyncIterator[StreamItem]:
        """Iterate over the stream with `async for`. See `Run.stream`."""
        if follow:
            self._check_may_wait()

        async def fetch(offset: int) -> StreamPage:
            await self._wait_for_relay()
            return await self._session.stream(self.id, offset, follow)

        return _Stream(fetch, check_after(after), follow)


class _Stream(AsyncIterator[StreamItem]):
    """An iterator that fetches a page when its consumer has read the previous one."""

    def __init__(self, fetch: Callable[[int], Awaitable[StreamPage]], after: int, follow: bool) -> None:
        self._fetch, self._after, self._follow = fetch, after, follow
        self._items: deque[StreamItem] = deque()
        self._has_more = True

    async def __anext__(self) -> StreamItem:
        if not self._items and self._has_more:
            page = await self._fetch(self._after)
            self._items += page.items
            self._after = page.next_after(self._after)
            self._has_more = not page.is_last and (self._follow or self._after < page.end)
        if not self._items:
            raise StopAsyncIteration
        return self._items.popleft()


class _Events(AsyncIterator["EventView"]):
    """An iterator that, unlike an async generator, needs no cleanup when its consumer stops early."""

    def __init__(self, fetch: Callable[[int], Awaitable[list[EventView]]]) -> None:
        self._fetch, self._cursor = fetch, 0
        self._events: deque[EventView] = deque()

    async def __anext__(self) -> EventView:
        if not self._events:
            self._events += await self._fetch(self._cursor)
        if not self._events:
            raise StopAsyncIteration
        self._cursor = self._events[0].seq
        return self._events.popleft()


class Run[R = Any]:  # The default keeps a plain `Run` a complete annotation.
    """A handle of a run, returned by `start` and `get_run`. It holds no resources, and any thread can use it.

    A method that waits for the run or changes it also resumes it, if it was interrupted. For type checkers, `Run[R]`
    is a run whose result has the type `R`.

    A `timeout` is a number of seconds, a `timedelta` or a string such as `"3d"`.
    """

    def __init__(self, run: AsyncRun[R]) -> None:
        self._run = run
        self._assigned_id: str | None = None

    @property
    def id(self) -> str:
        """The id of the run, for `get_run` and the command line."""
        # The id of a start in a transaction changes once it has been relayed.
        return self._run.id if self._assigned_id is None else self._assigned_id

    @id.setter
    def id(self, id: str) -> None:
        self._assigned_id = id

    @id.deleter
    def id(self) -> None:
        self._assigned_id = None

    @property
    def created(self) -> bool | None:
        """True if the call that returned this handle has created the run, and False if it has found it.

        It is None while that is unknown. After a start in a transaction, it is known once a method has found the run.
        """
        return self._run.created

    def __repr__(self) -> str:
        return f"<graft.Run {self.id}>"

    def result(self, timeout: Duration | None = None) -> R:
        """Wait until the run finishes, and return what its flow returns. Step output is printed on standard error.

        Raises:
            RunFailed: If the run failed, timed out or was cancelled.
            RunBlocked: If it needs an operator to resolve or retry a step.
            TimeoutError: If it has not finished within `timeout`. The run continues.
        """
        return complete(self._run.result(timeout))

    def status(self) -> str:
        """Return the status as in `graft runs --json`, such as `running`, `waiting`, `interrupted` or `succeeded`."""
        return complete(self._run.status())

    def events(self, *, follow: bool = False) -> Iterator[EventView]:
        """Yield the run's history, oldest first. With `follow`, keep yielding events until the run finishes."""
        events = self._run.events(follow=follow)
        with suppress(StopAsyncIteration):
            while True:
                yield complete(anext(events))

    def cancel(self, reason: str = "", *, missing_ok: bool = False) -> None:
        """Request cancellation. Undo and `finally` steps still run.

        Args:
            reason: A note for the run's history.
            missing_ok: Do nothing if the run has finished or been removed, instead of raising.

        Raises:
            RunConflict: If the run has finished.
            UnknownRun: If it has been removed.
        """
        complete(self._run.cancel(reason, missing_ok=missing_ok))

    def retry(self, step: str | None = None, *, force: bool = False, on_stale: OnStale | None = None) -> None:
        """Run `step` again, or by default the steps that did not succeed.

        Args:
            force: Retry an async flow although its cleanup may have reversed a step that is kept.
            on_stale: What to do about finished steps whose files or variables have changed, as with `--stale`. The
                default is `$GRAFT_STALE`.

        Raises:
            RunConflict: If there is nothing to retry, or the retry needs `step`, `force` or `on_stale`.
        """
        complete(self._run.retry(step, force=force, on_stale=on_stale))

    def approve(
        self, step: str | None = None, data: Any = None, *, reason: str = "", on_stale: OnStale | None = None
    ) -> None:
        """Grant an approval.

        Args:
            step: The name or path of the step. By default, wait until the run requests an approval, and grant that one.
                In an async flow, wait until the run reaches the step, finishes or needs other input.
            data: Values for the fields of its form.
            reason: A note for the run's history.
            on_stale: With `keep`, approve although another run has overwritten an output of this one.

        Raises:
            InvalidParams: If `data` does not match the form.
            RunConflict: If the step is no longer waiting.
        """
        complete(self._run.approve(step, data, reason=reason, on_stale=on_stale))

    def reject(self, step: str | None = None, *, reason: str = "", force: bool = False) -> None:
        """Reject an approval, so that its step fails, or the message that has parked the run. See `Client.reject`."""
        complete(self._run.reject(step, reason=reason, force=force))

    def signal(self, name: str | UUID, data: Any = None, *, id: str | None = None) -> None:
        """Send a signal to the first step that waits for it, now or later. Repeating an `id` has no effect."""
        complete(self._run.signal(name, data, id=id))

    @overload
    def state(self, *, after: int | None = None, timeout: Duration | None = None) -> PublishedState: ...
    @overload
    def state[T](self, *, after: int | None = None, timeout: Duration | None = None, returns: type[T]) -> T: ...
    @overload
    def state(self, *, after: int | None = None, timeout: Duration | None = None, returns: Any = Any) -> Any: ...
    def state(self, *, after: int | None = None, timeout: Duration | None = None, returns: Any = Any) -> Any:
        """Return the fields that the flow has set with `graft.publish`. This runs none of the flow's code.

        It first waits up to 5 seconds for the flow to react to its start, and to the signals that it has been given.
        If that takes longer, the result has `is_behind` set.

        Args:
            after: The `version` of an earlier state. Wait until there is a later one, or the run has finished.
            timeout: How long to wait for that, before raising TimeoutError.
            returns: A type, such as a dataclass, to convert the table of fields to. The result is then an instance of
                it, without `version`, `is_finished` and `is_behind`.

        Raises:
            ValueError: If the fields do not match `returns`.
        """
        return complete(self._run.state(after=after, timeout=timeout, returns=returns))

    @overload
    def request[T](
        self, name: str, data: Any = None, *, id: str | None = None, timeout: Duration | None = None, returns: type[T]
    ) -> T: ...
    @overload
    def request(
        self, name: str, data: Any = None, *, id: str | None = None, timeout: Duration | None = None, returns: Any = Any
    ) -> Any: ...
    def request(
        self, name: str, data: Any = None, *, id: str | None = None, timeout: Duration | None = None, returns: Any = Any
    ) -> Any:
        """Send a request to an async flow, and return its reply.

        Args:
            name: The name in `graft.requests`.
            data: The payload.
            id: An idempotency key. A repeated request is not handled again, and gets the same reply.
            timeout: How long to wait for the reply.
            returns: The type to convert the reply to. By default, it stays JSON data.

        Raises:
            RequestRejected: If the flow rejects it.
            UsageError: If `data` is too large or has the wrong type.
            RunConflict: If the flow ends or restarts without replying, or `id` belongs to a different request.
            TimeoutError: If there is no reply in time. The flow may still handle the request.
            ValueError: If the reply does not match `returns`.
        """
        return complete(self._run.request(name, data, id=id, timeout=timeout, returns=returns))

    def stream(self, *, after: int = 0, follow: bool = True) -> Iterator[StreamItem]:
        """Yield what the run's steps have sent with `ctx.emit`, in order, until the run finishes.

        Args:
            after: The `offset` of the last item that the caller already has.
            follow: If False, stop at the current end of the stream.
        """
        items = self._run.stream(after=after, follow=follow)
        with suppress(StopAsyncIteration):
            while True:
                yield complete(anext(items))


keep_released_names(__name__)
