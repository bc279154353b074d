"""The tracker's operations on a job store.

Graft stores a verdict under the name that it wins, so workers that overlap during a failover reach the same one.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol, TypeVar

from attrs import frozen

from graft.executors.interface import JobStore
from graft.executors.layout import claim_name, job_directory, outcome_name, outcomes_directory, request_name
from graft.executors.tracking.records import Inspect, Inspected, Remove, Verdict

T = TypeVar("T")

VERDICT_PREFIX: Final = b"graft-verdict:"
MAX_LISTINGS: Final = 8  # a larger batch lists the owner's whole directory instead


class BlockingCall(Protocol):
    """A way to run a blocking function, such as in a thread."""

    def __call__(self, function: Callable[..., T], /, *args: Any) -> Awaitable[T]: ...


@frozen
class Ledger:
    """The requests, claims and outcomes of one owner. Every method may raise `Unavailable`."""

    store: JobStore
    owner: str
    call: BlockingCall

    async def is_staged(self, key: str) -> bool:
        return await self.call(self.store.get, request_name(self.owner, key)) is not None

    async def finished_keys(self) -> list[str]:
        """Return the keys that have an outcome, using one listing."""
        names = await self.call(self.store.names, outcomes_directory(self.owner))
        return [name.rpartition("/")[2] for name in names]

    async def stored_keys(self, *, ignore_claims: bool) -> set[str]:
        """Return the keys that have anything in the store."""
        return {
            key
            for name in await self.call(self.store.names, self.owner)
            if (key := self._key_of(name)).startswith(self.owner)
            and not (ignore_claims and name == claim_name(self.owner, key))
        }

    async def inspect(self, request: Inspect) -> Inspected:
        store, key = self.store, request.key
        outcome = await self.call(store.get, outcome_name(self.owner, key))
        if outcome is None:
            if request.is_staged and not await self.is_staged(key):
                return Inspected(request)  # the store has lost the job, so a missing claim proves nothing
            claim = await self._claim(claim_name(self.owner, key), request.if_unclaimed)
            if claim is not None and claim.startswith(VERDICT_PREFIX):
                return Inspected(request, _decode(claim, started=False))
            if request.if_claimed is None:
                return Inspected(request, is_claimed=claim is not None)
            # A read may be stale on NFS, but a claim is decided by the server.
            outcome = await self.call(store.claim, outcome_name(self.owner, key), _encode(request.if_claimed))
        if outcome.startswith(VERDICT_PREFIX):
            return Inspected(request, _decode(outcome, started=True))
        return Inspected(request, Verdict("outcome", outcome))

    async def remove(self, request: Remove) -> None:
        """Remove jobs. Requests go first, so that a late runner that finds no claim has nothing to run."""
        store, owner, keys = self.store, self.owner, set(request.keys)
        kept = [claim_name(owner, key) for key in request.kept_claims]
        for name in kept:
            await self.call(store.claim, name, b"removed")
        await self.call(store.remove, [request_name(owner, key) for key in request.keys])
        names = {name(owner, key) for key in keys for name in (claim_name, outcome_name)}  # a listing may be stale
        for directory in [owner] if len(keys) > MAX_LISTINGS else [job_directory(owner, key) for key in request.keys]:
            names.update(name for name in await self.call(store.names, directory) if self._key_of(name) in keys)
        await self.call(store.remove, sorted(names.difference(kept)))

    async def _claim(self, name: str, verdict: Verdict | None) -> bytes | None:
        if verdict is None:
            return await self.call(self.store.get, name)
        return await self.call(self.store.claim, name, _encode(verdict))

    def _key_of(self, name: str) -> str:
        directory, _, last = name.rpartition("/")
        return last if directory == outcomes_directory(self.owner) else name.split("/")[1]


def _encode(verdict: Verdict) -> bytes:
    return VERDICT_PREFIX + json.dumps([verdict.kind, verdict.error_type, verdict.reason]).encode()


def _decode(content: bytes, *, started: bool) -> Verdict:
    kind, error_type, reason = json.loads(content.removeprefix(VERDICT_PREFIX))
    return Verdict(kind, error_type=error_type, reason=reason, started=started)
