"""The check of a run that takes the turn after another one: has that overwritten a file that this run builds on?"""

from __future__ import annotations

from contextlib import suppress
from shlex import quote

import msgspec
import trio

from graft.engine.driver.host import Host
from graft.engine.records import INHERITED, NONE, value_key
from graft.plan import ErrorRecord
from graft.plan.calls import is_async, is_function
from graft.plan.error_types import MISSING_FILES
from graft.statuses import NOT_SELECTED, REUSED
from graft.worker.cache.footprints import Inheritance, Record
from graft.worker.files.left_files import KEEP_ADVICE, Overwrite, find_overwritten, list_left_files
from graft.worker.files.shared_results import OTHER_RUN
from graft.worker.files.turn_lock import RunIdentity, Turn, TurnRecords


async def find_conflict(
    host: Host, records: TurnRecords, run: RunIdentity, number: int, previous: Turn
) -> ErrorRecord | None:
    """List the files of the previous turn. Return the error that parks a run's steps, if there is a reason to."""
    own, reused = _kept_steps(host, number)
    has_async_flow = any(map(is_async, host.values.plan(number).plan.blocks))

    def search() -> list[Overwrite]:
        if previous.needs_listing and previous.run != run:
            list_left_files(records, previous)
        return find_overwritten(records, run, [*own, *reused])

    # The command that has started a run with reused results has already dealt with the earlier changes.
    checked = {step.path for step in reused}
    for found in await trio.to_thread.run_sync(search):
        if found.step not in checked or found.changed_ns >= run.started_ms * 10**6:
            title = f"{OTHER_RUN}{found.verb} {found.file}, which {found.step} left (run {found.run_id})"
            retry = f"graft retry {quote(run.id)}"
            remedy = f"`{retry} --stale rerun`"
            if has_async_flow:
                remedy = f"`graft cancel {quote(run.id)}` and then `{retry} --from {quote(found.step)}`"
            hint = f"{remedy} writes it again. {KEEP_ADVICE.format('`--stale keep`')}"
            return ErrorRecord(MISSING_FILES, title.encode(errors="replace").decode(), hint)
    return None


def _kept_steps(host: Host, number: int) -> tuple[list[Record], list[Record]]:
    """Return the tasks that have succeeded in a run, and those of other runs whose results it has reused."""
    own = []
    heirs = set()
    decode = host.view.step_decoder(number)
    for _, row in host.view.scan_run("steps", number):
        step = decode(row)
        key = (number, step.scope, step.ordinal)
        if step.reason in (REUSED, NOT_SELECTED):
            heirs.add(host.paths.path(*key))
        elif step.is_plain and step.attempt and not is_function(host.paths.node_at(*key)):
            own.append(Record(host.paths.path(*key), step.footprint, step.started_wall, step.ended_wall))
    inherited = host.view.get("values", value_key(number, 0, NONE, INHERITED))
    reused = []
    with suppress(msgspec.DecodeError):
        for record in msgspec.msgpack.decode(inherited or b"", type=Inheritance).records:
            top = record.path.partition("/")[0]
            if top in heirs or top.partition("[")[0] in heirs:
                reused.append(record)
    return own, reused
