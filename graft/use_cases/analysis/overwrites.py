"""The search for another run that has overwritten a file of a stale step, by comparing their footprints."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from shlex import quote
from typing import Final, NamedTuple

import trio

from graft.api.protocol import RunReader
from graft.api.repairs import STALE_VARIABLE, OnStale
from graft.errors import Denied, ErrorCode, RunConflict, UnknownRun
from graft.use_cases.analysis.run_records import RunRecords, read_records, step_directories, step_directory
from graft.use_cases.analysis.stale_steps import stale_in_answer
from graft.worker.cache.footprints import MISSING, content_digest, decode_footprint
from graft.worker.files.access import AbandonFlag
from graft.worker.files.shared_results import SHARED_BY_DESIGN

MAX_RUNS: Final = 200  # The newest ones are searched.


class Overwrite(NamedTuple):
    """A file of the step `step` whose content is now that which the run `run_id` wrote."""

    step: str
    file: str
    run_id: str


async def check_approval(source: RunReader, run_id: str, policy: OnStale | None, flags: str = "") -> None:
    """Raise RunConflict if an approval would pass on a file that another run has put in place of the reviewed one."""
    if policy == "keep" or not (changes := await stale_in_answer(source, run_id)):
        return
    if found := await _find_overwrite(source, run_id, {change.step for change in changes}):
        raise RunConflict(
            f"the approval was not sent: run {found.run_id} has overwritten {found.file}, which {found.step} wrote",
            hint=f"to recompute the step, run `graft cancel {run_id}{flags}` and then "
            f"`graft retry {run_id} --from {quote(found.step)}{flags}`; {STALE_VARIABLE}=keep accepts the file",
            code=ErrorCode.STALE_STEPS,
        )


async def _find_overwrite(source: RunReader, run_id: str, stale: Collection[str]) -> Overwrite | None:
    """Return an output of one of the `stale` steps that another run has overwritten."""
    run = await source.get(run_id, summarize=True)
    ours = _outputs(await read_records(source, run))
    files = {file: step for (file, _), step in ours.items() if step in stale and not file.endswith(SHARED_BY_DESIGN)}
    foreign = await trio.to_thread.run_sync(_current_contents, files, abandon_on_cancel=True) - ours.keys()
    for other in await source.list(MAX_RUNS) if foreign else ():
        if other.run_id != run.run_id and (other.ended_at is None or other.ended_at >= run.started_at):
            with suppress(Denied, UnknownRun):
                records = await read_records(source, await source.get(other.run_id, brief=True))
                if matches := foreign & _outputs(records).keys():
                    file, _ = min(matches)
                    return Overwrite(files[file], file.removeprefix(f"{run.flow_base}/"), other.run_id)
    return None


def _outputs(records: RunRecords) -> dict[tuple[str, bytes], str]:
    """Return the first step that has written each file with each digest."""
    base = Path(records.run.flow_base)
    directories = step_directories(records.run.plan, base)
    contents: dict[tuple[str, bytes], str] = {}
    for step, record in sorted(records.footprints, key=lambda entry: entry[1].started_at):
        directory = step_directory(directories, record, base)
        for use in decode_footprint(record.footprint) or ():
            if use.kind == "write":
                contents.setdefault((use.path(directory), use.digest), step)
    return contents


def _current_contents(files: Collection[str]) -> set[tuple[str, bytes]]:
    contents = set()
    for file in files:
        with suppress(OSError, ValueError):
            if (digest := content_digest(file, AbandonFlag())) != MISSING:
                contents.add((file, digest))
    return contents
