"""The merging of starts that wait for the log at the same time, so that a burst of them takes few entries.

This happens on the leader, after each start has passed admission control by itself. Only neighbours are merged, so the
order of all proposals is preserved, and no start ever waits for another. Merging in the service was rejected: it would
have to delay starts, and to repeat them one by one whenever a batch is rejected or its sender is cancelled.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import groupby
from typing import Final

from graft.engine import Applied
from graft.engine.commands import StartRun, StartRuns, encode_command
from graft.raft.driver.proposals import Proposal

MAX_STARTS: Final = 64  # per entry, which a member applies without interruption
MAX_BYTES: Final = 128 << 10  # of the starts in one entry


def merge_starts(proposals: Sequence[Proposal], max_entry_bytes: int) -> Iterator[Proposal]:
    """Yield the proposals in their order, with consecutive starts merged."""
    # The other half of an entry leaves ample space for the framing.
    max_bytes = min(MAX_BYTES, max_entry_bytes // 2)
    for is_mergeable, group in groupby(proposals, _is_mergeable):
        if not is_mergeable:
            yield from group
            continue
        batch: list[Proposal] = []
        size = 0
        for proposal in group:
            if batch and (len(batch) == MAX_STARTS or size + len(proposal.data) > max_bytes):
                yield _merge(batch)
                batch = []
                size = 0
            batch.append(proposal)
            size += len(proposal.data)
        yield _merge(batch)


def _is_mergeable(proposal: Proposal) -> bool:
    """Return whether a proposal is a client's start. The loads for an alias depend on the starts before it."""
    command = proposal.command
    return type(command) is StartRun and not command.alias and proposal.rejected is not None


def _merge(batch: list[Proposal]) -> Proposal:
    if len(batch) == 1:
        return batch[0]
    last = batch[-1].command
    command = StartRuns(tuple(proposal.data for proposal in batch), now=last.now, wall=last.wall)
    return Proposal(command, encode_command(command), partial(_report_outcomes, batch), partial(_reject, batch))


def _report_outcomes(batch: list[Proposal], applied: Applied) -> None:
    for proposal, (result, refused) in zip(batch, applied.result, strict=True):
        if proposal.done is not None:
            proposal.done(Applied(applied.index, result, refused, ()))


def _reject(batch: list[Proposal], error: Exception) -> None:
    for proposal in batch:
        assert proposal.rejected is not None, "only the starts of clients are merged"
        proposal.rejected(error)
