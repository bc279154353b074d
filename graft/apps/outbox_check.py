"""`graft check MODULE:APP --live` for the starts that are still in the app's outbox. It only reads the table."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from typing import Final

import msgspec

from graft.api.inspection import INCOMPATIBLE, NO_HISTORY, RunCheck
from graft.api.validation import validate_params
from graft.apps.replay_check import task_problems
from graft.errors import GraftError
from graft.plan import ErrorRecord
from graft.plan.apps import REPLAY
from graft.plan.spilled import is_spilled, with_json_forms
from graft.plan.task_runs import STAR_ARGS, STAR_KWARGS
from graft.sdk.database_drivers import adapt
from graft.sdk.loading import already_loaded, load_flow
from graft.sdk.outbox import table
from graft.sdk.outbox.payloads import decode_payload
from graft_dsl.python.app_tasks import TaskFlow
from graft_dsl.python.steps import FlowFunction

SILENCE_SECONDS: Final = 10.0
"""The time for which the check waits for each batch of rows. A large outbox may take longer in total."""

_SYNC_HINT: Final = "`outbox` must return a synchronous connection"


def check_outbox(
    connect: Callable[[], object], recipient: table.Recipient, flows: Mapping[str, FlowFunction]
) -> list[RunCheck]:
    """Return the verdict on each row, oldest first. Raises the database's errors, or TimeoutError if it is silent.

    Call this before the runs are listed, so that a row which is relayed meanwhile is found in at least one place.
    """
    batches = queue.Queue[Sequence[table.Row] | BaseException | None](maxsize=1)

    def read() -> None:
        try:
            for rows in _read_batches(connect, recipient):
                batches.put(rows)
            batches.put(None)
        except BaseException as error:
            batches.put(error)

    # A driver cannot be interrupted, so its thread may be abandoned, and must not keep the process from exiting.
    threading.Thread(target=read, name="graft outbox check", daemon=True).start()
    checks: list[RunCheck] = []
    while True:
        try:
            batch = batches.get(timeout=SILENCE_SECONDS)
        except queue.Empty:
            raise TimeoutError(f"the database did not respond within {SILENCE_SECONDS:g} s") from None
        if batch is None:
            return checks
        if isinstance(batch, BaseException):
            raise batch
        checks += [_check_row(row, flows.get(row.flow)) for row in batch]


def _read_batches(connect: Callable[[], object], recipient: table.Recipient) -> Iterator[Sequence[table.Row]]:
    driver = adapt(connect(), is_async=False, async_hint=_SYNC_HINT)
    last_id = 0
    with closing(driver.connection):
        while True:
            with driver.atomic():
                rows = table.rows_after(driver, recipient, last_id)
            yield rows
            if len(rows) < table.BATCH_SIZE:
                return
            last_id = rows[-1].id


def with_rows(runs: Sequence[RunCheck], rows: Sequence[RunCheck]) -> list[RunCheck]:
    """Return one verdict for each run id. A problem is never hidden by another start with the same id."""
    checks = {check.run_id: check for check in runs}
    for row in rows:
        known = checks.get(row.run_id)
        if known is None or (known.error is None and row.error is not None):
            checks[row.run_id] = row
    return list(checks.values())


def _check_row(row: table.Row, flow: FlowFunction | None) -> RunCheck:
    problems = [f"this release has no task or flow `{row.flow}`"] if flow is None else _param_problems(row, flow)
    if not problems:
        return RunCheck(row.run_id, NO_HISTORY)
    error = ErrorRecord(REPLAY, f"in the outbox: {problems[0]}", "\n".join(problems[1:]))
    return RunCheck(row.run_id, INCOMPATIBLE, error)


def _param_problems(row: table.Row, flow: FlowFunction) -> Sequence[str]:
    """Return why this release's relay would refuse a row, or its worker would park the row's run."""
    try:
        payload = decode_payload(row.payload)
        params = payload.params | {name: msgspec.Raw(text.encode()) for name, text in payload.references.items()}
        if isinstance(flow, TaskFlow):
            stars = with_json_forms({name: params[name] for name in (STAR_ARGS, STAR_KWARGS) if name in params})
            known = {name: value for name, value in (params | stars).items() if not is_spilled(value)}
            if problems := task_problems(flow.task.function, params.keys(), known):
                return problems
        validate_params((already_loaded(flow) or load_flow(flow)).program.plan, params)
    except GraftError as error:
        return error.message.splitlines()
    return ()
