"""The state of cancellation: a tree of cancel scopes, and what each task has received from them.

This is the bookkeeping behind `graft.CancelScope` (`scopes`), which needs no event loop.

A cancelled scope raises `asyncio.CancelledError` once in each task inside it, and again at every later step of a task
that has swallowed it. Trio would raise at every checkpoint, so that `finally: await cleanup()` needs a shield. Here a
step is recognized as *cleanup* if its task is handling the cancellation, and then it runs.

A scope's cancellation does not count in `Task.cancelling`, so asyncio's timeouts and task groups never mistake it for
their own. The exception carries the scope's `CancelStatus` as its message.

A step may take seconds to stop, so a timeout block and a scope around it can both expire while one CancelledError is on
its way. The scope then *overrules* the timeout: the block must not turn that exception into a `TimeoutError`, and if it
does all the same, the steps that handle that are not cleanup.

A task from `asyncio.create_task` is outside its creator's scopes. Their cancellation reaches it because `gather`, a
`TaskGroup` or a plain `await` *relays* it, with `Task.cancel`. A shield *holds* such a request until its block is left.

It holds every other call of `Task.cancel` from outside it too, such as that of `asyncio.timeout` or of a task group
whose child has failed. A request comes from inside if its code was started there, which `entered_scopes` tells.
A task that cancels itself, as with `TaskGroup.cancel`, keeps running until it blocks. A shield that it enters meanwhile
takes that cancellation back from asyncio, and holds it.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Final, NamedTuple

from attrs import Factory, define

from graft.async_flows.exceptions import chain_of, origin_of


@define(eq=False, repr=False)
class CancelStatus:
    """The state of one cancel scope, as the tasks inside it see it."""

    # Identifies the scope within its flow, once it has been entered.
    number: int = 0

    # The next scope further out, or None for the outermost one of a task.
    parent: CancelStatus | None = None

    # The numbers of the tasks inside the scope, at any depth.
    # Invariant: it is empty before the block is entered and after it is left, and never in between.
    task_numbers: set[int] = Factory(set)

    # The scope was cancelled. This never becomes False again.
    cancel_called: bool = False

    # Its deadline has caused that.
    has_expired: bool = False

    # The user has asked to protect the block from outer scopes.
    shield: bool = False

    # The block was entered during cleanup. It is then shielded too, so that its own deadline still applies.
    is_cleanup: bool = False

    # The cancellation that was being handled when the block was entered. Handling that one is not cleanup for this
    # scope, because it predates the scope.
    entered_during: asyncio.CancelledError | None = None

    # The callbacks that repeat the cancellations which its shield holds.
    held: list[Callable[[], None]] = Factory(list)

    def __repr__(self) -> str:
        """Return the message of the scope's CancelledError."""
        if self.has_expired:
            return "a deadline has passed"
        return "a cancel scope was cancelled"

    @property
    def is_shielded(self) -> bool:
        return self.shield or self.is_cleanup

    @property
    def can_hold(self) -> bool:
        """True while its block runs with a shield that the user has asked for."""
        return self.shield and bool(self.task_numbers)

    def with_ancestors(self) -> Iterator[CancelStatus]:
        """Yield this scope and all those around it, whether or not they are shielded."""
        scope: CancelStatus | None = self
        while scope is not None:
            yield scope
            scope = scope.parent


entered_scopes: Final[ContextVar[tuple[CancelStatus, ...]]] = ContextVar("graft_entered_scopes", default=())
"""The scopes around the running code, or around the code that has created its task or scheduled its callback.

It may also have scopes that were left since. Those hold nothing, so leaving a scope need not reset it.
"""


@define(eq=False)
class CancelRequest:
    """A call of `Task.cancel` that does not stem from one of Graft's scopes."""

    message: object

    # The object that has made it, such as a timeout. That withdraws it by calling `Task.uncancel`.
    requester: object

    # The scopes from inside which it was made. Their shields do not hold it.
    inside: tuple[CancelStatus, ...]

    # It was made before the shield that holds it was entered.
    predates_shield: bool = False


class Interruption(NamedTuple):
    """A call of `Task.cancel` that has interrupted a step."""

    # The argument of that call.
    message: object
    # The task's `cancelling()` count after it. The request is withdrawn once `uncancel` goes below that.
    depth: int


class Surroundings(NamedTuple):
    """The sources of cancellation outside a timeout block, as they were when its deadline was set."""

    # The numbers of the enclosing cancel scopes that were not cancelled yet.
    scopes: frozenset[int]
    # The task had no `Interruption` yet.
    is_interruptible: bool


@define(eq=False)
class TaskCancellation:
    """The cancellations that apply to one task. `handled` and `pending` must be called by the task itself."""

    # The innermost cancel scope around the task. A task from `asyncio.create_task` starts with none, as in asyncio.
    scope: CancelStatus | None = None

    # The numbers of the cancelled scopes for which the task has received a CancelledError.
    delivered: set[int] = Factory(set)

    # Set from a call of `Task.cancel` during a step until that request is withdrawn. Meanwhile, further steps are
    # cancelled too, unless they are cleanup.
    interruption: Interruption | None = None

    # The surroundings of the task's timeout block that has expired last. It stays None in a history of version 0.
    timed_out_in: Surroundings | None = None

    # The scope whose cancellation the latest call of `Task.cancel` has relayed, if it has.
    relayed: CancelStatus | None = None

    # The shielded scopes in which the task was created, directly or through other tasks.
    creator_shields: tuple[CancelStatus, ...] = ()

    # The requests that a shield holds.
    held_requests: list[CancelRequest] = Factory(list)

    def withdraw_inherited(self) -> bool:
        """Forget a request that was held on entering a shield, and return whether there was one.

        A failed task group repeats its task's cancellation, so this one may stand for that of a block around the group.
        """
        return any(request.predates_shield and self.withdraw(request.requester) for request in self.held_requests)

    def withdraw(self, requester: object) -> bool:
        """Forget a held request, and return whether there was one."""
        for request in self.held_requests:
            if request.requester is requester:
                self.held_requests.remove(request)
                return True
        return False

    def shields(self) -> tuple[CancelStatus, ...]:
        """Return the scopes around the task that can hold a cancellation."""
        if self.scope is None:
            return ()
        return tuple(scope for scope in self.scope.with_ancestors() if scope.can_hold)

    def inherit_shields(self, creator: TaskCancellation) -> None:
        """Record the shields around the code that creates the task."""
        if creator.scope is not None or creator.creator_shields:
            inherited = (scope for scope in creator.creator_shields if scope.can_hold)
            self.creator_shields = (*inherited, *creator.shields())

    def handled_scope(self) -> CancelStatus | None:
        """Return the scope whose cancellation the calling task is handling."""
        handled = self.handled()
        if handled is None:
            return None
        if handled.args and isinstance(handled.args[0], CancelStatus):
            return handled.args[0]
        return self.relayed

    def visible_scopes(self) -> Iterator[CancelStatus]:
        """Yield the scopes around the task, up to and including the first one that is shielded."""
        if self.scope is None:
            return
        for scope in self.scope.with_ancestors():
            yield scope
            if scope.is_shielded:
                return

    def cancelled_scope(self) -> CancelStatus | None:
        """Return the outermost cancelled scope that applies to the task."""
        outermost = None
        for scope in self.visible_scopes():
            if scope.cancel_called:
                outermost = scope
        return outermost

    def is_unwinding(self) -> bool:
        """Return whether the task has already received the cancellation of a scope that applies to it."""
        return any(scope.number in self.delivered for scope in self.visible_scopes())

    def handled(self) -> asyncio.CancelledError | None:
        """Return the cancellation that the task is handling, possibly as the context of another exception."""
        current = sys.exception()
        if current is None:
            return None
        errors = list(chain_of(current))
        for cancelled in errors:
            if isinstance(cancelled, asyncio.CancelledError):
                has_ended = self._is_overruled() and any(_replaces(error, cancelled) for error in errors)
                return None if has_ended else cancelled
        return None

    def pending(self) -> asyncio.CancelledError | None:
        """Return the exception that the task's next step must raise instead of starting, unless it is cleanup."""
        handled = self.handled()
        scope = self.cancelled_scope()
        if scope is not None:
            if handled is not None and handled is not scope.entered_during:
                return None
            self.delivered.add(scope.number)
            return asyncio.CancelledError(scope)
        if self.interruption is None or handled is not None:
            return None
        return cancelled_error(self.interruption.message)

    def surroundings(self) -> Surroundings:
        """Return what can still cancel the task from outside a timeout block at its present position."""
        numbers = frozenset(scope.number for scope in self.visible_scopes() if not scope.cancel_called)
        return Surroundings(numbers, is_interruptible=self.interruption is None)

    def overruling_scope(self) -> CancelStatus | None:
        """Return the scope around the expired timeout block that was cancelled after the block was entered."""
        if self.timed_out_in is None:
            return None
        scope = self.cancelled_scope()
        if scope is not None and scope.number in self.timed_out_in.scopes:
            return scope
        return None

    def _is_overruled(self) -> bool:
        """Return whether the task was cancelled from outside its expired timeout block, after entering the block."""
        if self.timed_out_in is None:
            return False
        if self.timed_out_in.is_interruptible and self.interruption is not None:
            return True
        return self.overruling_scope() is not None


def cancelled_error(message: object) -> asyncio.CancelledError:
    """Return the exception that asyncio raises for `cancel(message)`."""
    if message is None:
        return asyncio.CancelledError()
    return asyncio.CancelledError(message)


def _replaces(error: BaseException, cancelled: asyncio.CancelledError) -> bool:
    """Return whether a timeout block has raised `error` in place of a cancellation, which has thus ended."""
    is_from_block = isinstance(error, TimeoutError) and origin_of(error) is None
    return is_from_block and (error.__cause__ or error.__context__) is cancelled
