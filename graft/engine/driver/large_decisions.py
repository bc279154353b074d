"""Evaluation, in a thread, of the decisions that read or write spilled values.

The same `Decider` code runs as on the event loop, but here it may block, and Raft keeps running meanwhile. It reads the
state through a proxy that runs each call on the event loop. The state may therefore change during an evaluation, just
as it may between an evaluation and its commit: a decision that has become obsolete is dropped.

Decisions are evaluated one at a time, which bounds the leader's memory.
"""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any, cast

import trio

from graft.api.blob_fetch import Fetch, no_fetch
from graft.engine.driver.blob_owners import BlobOwners, not_owned
from graft.engine.driver.decisions import DecisionRequest
from graft.engine.driver.orchestrator import Orchestrator
from graft.engine.driver.orders import ProposeCommand
from graft.engine.driver.state.evaluation import Decider
from graft.engine.driver.state.paths import Paths
from graft.engine.driver.state.spilled_values import NeedsThread
from graft.engine.driver.state.values import Lookup, Values
from graft.interfaces import BlobStore
from graft.namespaces import DEFAULT_NAMESPACE, namespace_of


class _OnEventLoop:
    """A proxy that a worker thread uses to call an object that belongs to the event loop."""

    def __init__(self, target: Any) -> None:
        self._target = target

    def __getattr__(self, name: str) -> Any:
        if callable(getattr(type(self._target), name, None)):
            return _OnEventLoop(getattr(self._target, name))
        return _OnEventLoop(getattr)(self._target, name)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        trio.from_thread.check_cancelled()
        result = trio.from_thread.run_sync(partial(self._target, *args, **kwargs))
        return _OnEventLoop(result) if isinstance(result, (Lookup, Paths)) else result


class LargeDecisions:
    """The leader's evaluator of large decisions. A cluster member sets `fetch` and `replicate`."""

    def __init__(self, orchestrator: Orchestrator, blobs: BlobStore, owners: BlobOwners) -> None:
        self._orchestrator, self._blobs = orchestrator, blobs
        self._owners, self._namespace = owners, DEFAULT_NAMESPACE  # of the decision in progress
        self.fetch: Fetch = no_fetch
        self.replicate: Callable[[Collection[str]], Awaitable[None]] | None = None
        self.trigger_limiter = trio.CapacityLimiter(1)  # for the threads in which triggers call `read`
        self._wakeup = trio.Event()

    def within(self, namespace: str) -> LargeDecisions:
        """Return `DecisionBlobs` for an evaluation outside `run`."""
        blobs = copy.copy(self)
        blobs._namespace = namespace
        return blobs

    def wake(self) -> None:
        self._wakeup.set()

    async def run(self, propose: Callable[[ProposeCommand], None]) -> None:
        """Evaluate and propose the queued decisions until cancelled."""
        orchestrator, decisions = self._orchestrator, self._orchestrator.decisions
        values, paths = _OnEventLoop(orchestrator.values), _OnEventLoop(orchestrator.paths)
        decider = Decider(cast("Values", values), cast("Paths", paths), orchestrator.limits, self)
        while True:
            for request in decisions.take_large():
                if (proposal := await self._decide(decider, request)) is not None:
                    propose(proposal)
                await trio.lowlevel.checkpoint()
            self._wakeup = trio.Event()
            await self._wakeup.wait()

    async def _decide(self, decider: Decider, request: DecisionRequest) -> ProposeCommand | None:
        decisions = self._orchestrator.decisions
        with suppress(NeedsThread):  # It may only have waited behind a large one.
            return decisions.finish_large(request.effect, self._orchestrator.decider.decide(*request))
        try:
            self._namespace = namespace_of(self._orchestrator.values.run(request.effect.key[0]).id)
            decision = await trio.to_thread.run_sync(decider.decide, *request, limiter=trio.CapacityLimiter(1))
        except Exception:
            if decisions.is_awaited(request.effect):
                raise
            return None  # its run was removed or upgraded during the evaluation
        return decisions.finish_large(request.effect, decision)

    # `DecisionBlobs`, for the thread

    def read(self, sha256: str) -> bytes:
        if not self._owners.may_read(self._namespace, sha256):
            raise not_owned(self._namespace, sha256)
        if not self._blobs.has(sha256):
            trio.from_thread.run(self.fetch, sha256)
        return b"".join(self._blobs.read(sha256))

    def write(self, data: bytes) -> str:
        sha256 = self._blobs.put([data]).sha256
        if self.replicate is not None:
            trio.from_thread.run(self.replicate, [sha256])
        trio.from_thread.run(self._owners.claim_with_retries, self._namespace, [sha256])
        return sha256
