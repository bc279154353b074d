"""The search for another run that has overwritten a file of a stale step, by comparing their footprints."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from graft.api.protocol import RunReader
from graft.errors import Denied, UnknownRun
from graft.use_cases.repairs.run_records import RunRecords, off_loop, read_records, step_directories, step_directory
from graft.worker.cache.footprints import MISSING, content_digest, decode_footprint
from graft.worker.files.access import AbandonFlag
from graft.worker.files.shared_results import SHARED_BY_DESIGN

MAX_RUNS: Final = 200  # The newest ones are searched.


class Overwrite(NamedTuple):
    """A file of the step `step` whose content is now that which the run `run_id` wrote."""

    step: str
    file: str
    run_id: str


async def find_overwrites(source: RunReader, records: RunRecords, stale: Collection[str]) -> list[Overwrite]:
    """Return the outputs of the `stale` steps that other runs have overwritten."""
    run = records.run
    ours = _outputs(records)
    files = {file: step for (file, _), step in ours.items() if step in stale and not file.endswith(SHARED_BY_DESIGN)}
    foreign = await off_loop(partial(_current_contents, files)) - ours.keys()
    found: list[Overwrite] = []
    for other in await source.list(MAX_RUNS) if foreign else ():
        if foreign and other.run_id != run.run_id and (other.ended_at is None or other.ended_at >= run.started_at):
            with suppress(Denied, UnknownRun):
                theirs = _outputs(await read_records(source, await source.get(other.run_id, brief=True)))
                for file, _ in sorted(foreign & theirs.keys()):
                    found.append(Overwrite(files[file], file.removeprefix(f"{run.flow_base}/"), other.run_id))
                foreign -= theirs.keys()
    return found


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
