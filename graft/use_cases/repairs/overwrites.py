"""The search for another run that has overwritten a file of a kept step.

For runs that take turns, the evidence is the list of the files that each has left (`graft.worker.files.left_files`).
For runs that overlap, there are only their footprints.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from attrs import evolve

from graft.api.json_records import walk_steps
from graft.api.protocol import RunReader
from graft.api.runs import RunView
from graft.errors import Denied, UnknownRun
from graft.expressions.result_reads import find_result_reads
from graft.plan.artifacts import passed_files
from graft.use_cases.explanations.outline import plan_path, run_nodes
from graft.use_cases.repairs.changes import FileChange
from graft.use_cases.repairs.run_records import RunRecords, off_loop, read_records, step_directories, step_directory
from graft.worker.cache.file_references import normalize
from graft.worker.cache.footprint_digests import content_digest
from graft.worker.cache.footprints import MISSING, Record, decode_footprint
from graft.worker.files.access import AbandonFlag
from graft.worker.files.left_files import accept_overwrites, find_overwritten
from graft.worker.files.shared_results import SHARED_BY_DESIGN
from graft.worker.files.turn_lock import RunIdentity, TurnRecords

MAX_RUNS: Final = 200  # The newest ones are searched.


class Overwrite(NamedTuple):
    """A file of the step `step` whose content is now that which the run `run_id` wrote."""

    step: str
    file: str
    run_id: str


async def find_lost_files(records: RunRecords, base: Path, is_discarded: Callable[[str], bool]) -> list[FileChange]:
    """Return a change for each kept step that has left a file in `base` which a later turn has changed."""
    run = records.run
    steps = [(path, record) for path, record in records.footprints if not is_discarded(path)]
    recorded = {plan_path(path) for path, _ in records.footprints}
    nodes = run_nodes(run)
    for step in walk_steps(run.steps):  # Pinned code leaves no footprint. A map stands for the items that are left out.
        node = nodes.get(plan_path(step.path))
        has_run = step.status == "succeeded" and (step.attempt or step.left_out) and not is_discarded(step.path)
        if has_run and node is not None and node.action.is_task and plan_path(step.path) not in recorded:
            steps.append((step.path, Record(step.path, b"", step.started_at or 0, step.ended_at or 0)))
    holders = {record.path: path for path, record in steps}

    def search() -> list[FileChange]:
        changes: dict[str, FileChange] = {}
        with suppress(OSError):  # This machine has no directory for the evidence.
            turns = TurnRecords(str(base), run.name)
            for found in find_overwritten(turns, _identify(run), [record for _, record in steps]):
                event = f"was {found.verb} by run {found.run_id}"
                change = FileChange(plan_path(found.step), holders[found.step], found.file, "writes", event)
                changes.setdefault(change.step, evolve(change, is_recorded=True, other_run=found.run_id))
        return list(changes.values())

    return await off_loop(search)


def accept_files(run: RunView) -> None:
    """Let a run continue although other runs have overwritten its files so far."""
    if os.path.isabs(run.flow_base):
        with suppress(OSError):  # No run has had a turn there.
            accept_overwrites(TurnRecords(run.flow_base, run.name), _identify(run))


def _identify(run: RunView) -> RunIdentity:
    return RunIdentity(run.run_id, run.started_at)


async def is_passed_on(source: RunReader, run: RunView, overwrite: Overwrite) -> bool:
    """Return whether the later steps get a stored copy of a file."""
    node = run_nodes(run).get(plan_path(overwrite.step))
    if node is None or not (reads := find_result_reads(run.plan).get(id(node.action))):
        return False
    directory = step_directories(run.plan, Path(run.flow_base)).get(plan_path(overwrite.step), Path(run.flow_base))
    names = passed_files(await source.output(run.run_id, overwrite.step), reads)
    return any(normalize(directory / name) == normalize(Path(run.flow_base, overwrite.file)) for name in names)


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
