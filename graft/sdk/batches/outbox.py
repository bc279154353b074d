"""Writing a batch to the outbox, with few statements."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from graft.sdk.app_tests import recorder_at
from graft.sdk.batches.calls import at_position
from graft.sdk.batches.sending import Batch
from graft.sdk.outbox.table import Row, create_in_transaction, insert_many, recipient_at
from graft.sdk.outbox.writing import build_row, follow_row, outbox_driver
from graft.sdk.waiters import Waiter

MAX_STATEMENT_SIZE: Final = 4 << 20  # characters
ROW_OVERHEAD: Final = 50  # for its token and its punctuation


async def write_batch(waiter: Waiter, batch: Batch, connection: object) -> None:
    """Insert a row for each start in a connection's transaction. Raises UsageError or TransactionError."""
    driver = outbox_driver(batch.flow, connection, waiter)
    assert batch.flow.app is not None, "it has an outbox"
    recipient = recipient_at(batch.flow.app.name, batch.location)
    rows = await waiter.compute(lambda: _build_rows(batch))
    if recorder_at(batch.location) is not None:
        await create_in_transaction(driver)
    inserted = 0
    for chunk in _split(rows):
        try:
            await insert_many(driver, recipient, chunk)
        except Exception as error:
            # The driver's own error is raised, since callers retry their transactions by its type.
            if inserted:
                error.add_note(
                    f"`enqueue_many` had already inserted calls[:{inserted}]. Roll the transaction back, and repeat "
                    "the whole batch. In autocommit mode those calls have committed, so repeat only the others."
                )
            raise
        inserted += len(chunk)
    for handle, start, row in zip(batch.handles, batch.starts, rows, strict=True):
        follow_row(handle, start, row)


def _build_rows(batch: Batch) -> list[Row]:
    rows = []
    for position, start in enumerate(batch.starts):
        with at_position(position):
            rows.append(build_row(start, batch.location, batch.context))
    return rows


def _split(rows: Sequence[Row]) -> Iterator[list[Row]]:
    """Yield the rows of each statement."""
    chunk: list[Row] = []
    size = 0
    for row in rows:
        row_size = len(row.payload) + len(row.run_id) + len(row.flow) + ROW_OVERHEAD
        if chunk and size + row_size > MAX_STATEMENT_SIZE:
            yield chunk
            chunk = []
            size = 0
        chunk.append(row)
        size += row_size
    yield chunk
