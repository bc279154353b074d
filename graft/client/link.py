"""A connection to any one member, with failover to the next address.

Each channel lives in a dedicated task, so that whichever task finds it broken can close it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any, Final, TypeVar

import trio
from attrs import define

from graft.client.address_errors import AddressErrors
from graft.errors import Denied, GraftError, Rejected, Unreachable
from graft.namespaces import DEFAULT_NAMESPACE
from graft.statuses import TRANSIENT_REASONS
from graft.system import SystemEntropy
from graft.transport.channel import Channel, open_channel
from graft.transport.limits import Limits
from graft.transport.rate_limits import RATE_LIMITED

if TYPE_CHECKING:
    from graft.security.tls import ClientSecurity

FATAL: Final = frozenset(
    {"expired", "foreign_authority", "foreign_cluster", "no_certificate", "no_identity", "not_trusted"}
)
"""TLS failures that a retry cannot fix: the server is the wrong cluster, or does not trust this client."""
MIN_BACKOFF, MAX_BACKOFF = 0.02, 1.0  # seconds
STEADY_SECONDS: Final = 20.0
"""A stream that lasts this long must have been connected, so its retry deadline starts over."""

T = TypeVar("T")


def is_transient(error: GraftError) -> bool:
    if isinstance(error, Denied):  # the certificate may have been renewed since this connection was opened
        return error.reason == "unauthenticated"
    return isinstance(error, Unreachable) or (isinstance(error, Rejected) and error.reason in TRANSIENT_REASONS)


def _rate_limit_delay(error: GraftError, deadline: float) -> float | None:
    """Return how long to wait before retrying on the same member, or None if waiting until `deadline` cannot help."""
    if not (isinstance(error, Rejected) and error.reason == RATE_LIMITED):
        return None
    seconds, remaining = error.retry_after or 1, deadline - trio.current_time()
    jitter = SystemEntropy().u64() / 2**64
    return min(remaining, seconds * (1 + jitter)) if seconds <= remaining else None


@define(eq=False)
class _OpenChannel:
    """A channel in use. Setting `retired` closes it once its pending calls have finished."""

    channel: Channel
    address: str
    retired: trio.Event


class Link:
    """A failover connection that retries for `patience_seconds`, but tries each address at least once."""

    def __init__(
        self,
        addresses: Sequence[str],
        nursery: trio.Nursery,
        *,
        security: ClientSecurity | None,
        limits: Limits,
        patience_seconds: float,
        namespace: str = DEFAULT_NAMESPACE,
    ) -> None:
        self.addresses, self.namespace = tuple(addresses), namespace
        self._nursery = nursery
        self._security, self._limits = security, limits
        self._patience_seconds = patience_seconds
        self._next = 0  # index of the address to try next
        self._current: _OpenChannel | None = None
        self._connecting = trio.Lock()

    @property
    def address(self) -> str:
        """The address in use, or the next one to try."""
        return self._current.address if self._current is not None else self.addresses[self._next]

    async def retry(self, attempt: Callable[[Channel, int], Awaitable[T]], *, streams: bool = False) -> T:
        """Call `attempt(channel, count)` on successive addresses until it succeeds or fails permanently.

        Pass `streams` if an attempt may run indefinitely. At the deadline, the most informative error is raised.
        """
        attempts = 0
        errors = AddressErrors()
        deadline = trio.current_time() + self._patience_seconds
        while True:
            channel: Channel | None = None
            tried_at = trio.current_time()
            # Once every address has been tried and there is no quorum, do not let an attempt overrun the deadline.
            is_bounded = attempts >= len(self.addresses) and errors.is_quorum_lost and not streams
            try:
                with trio.fail_at(deadline) if is_bounded else nullcontext():
                    channel = await self.channel()
                    return await attempt(channel, attempts)
            except GraftError as error:
                if isinstance(error, Denied) and error.reason in FATAL:
                    raise Unreachable(error.message, address=self.address, sent=False, hint=error.hint) from None
                if (delay := _rate_limit_delay(error, deadline)) is not None:
                    await trio.sleep(delay)  # noqa: ASYNC120 - cancellation takes precedence
                    continue
                if not is_transient(error):
                    raise
                address = self.address if channel is None else channel.address
                self.fail_over(channel)
                attempts += 1
                if streams and trio.current_time() - tried_at > STEADY_SECONDS:
                    attempts, deadline, errors = 1, trio.current_time() + self._patience_seconds, AddressErrors()
                errors.add(address, error)
            except trio.TooSlowError:
                self.fail_over(channel)
            if trio.current_time() >= deadline and attempts >= len(self.addresses):
                raise errors.summary()
            if attempts >= len(self.addresses):
                await trio.sleep(min(MAX_BACKOFF, MIN_BACKOFF * 2 ** min(attempts - len(self.addresses), 10)))

    async def channel(self) -> Channel:
        """Return the open channel, connecting first if necessary. Raises Unreachable."""
        if self._current is not None:  # avoid the lock's checkpoint
            return self._current.channel
        async with self._connecting:
            if self._current is None:
                self._current = await self._nursery.start(self._run_channel, self.addresses[self._next])
            return self._current.channel

    async def _run_channel(self, address: str, *, task_status: Any) -> None:  # noqa: ASYNC114 - not started by a context manager
        started = False
        try:
            async with open_channel(
                address, security=self._security, limits=self._limits, namespace=self.namespace
            ) as channel:
                retired = trio.Event()
                task_status.started(_OpenChannel(channel, address, retired))
                started = True
                await retired.wait()
                await channel.wait_idle()
        except GraftError:
            if not started:
                self._next = (self._next + 1) % len(self.addresses)
                raise

    def close(self) -> None:
        if self._current is not None:
            self._current.retired.set()
            self._current = None

    def fail_over(self, channel: Channel | None) -> None:
        """Switch to the next address after a failure on `channel`. Its other calls may still finish."""
        if channel is not None and self._current is not None and self._current.channel is channel:
            self._current.retired.set()
            self._current = None
            self._next = (self._next + 1) % len(self.addresses)
