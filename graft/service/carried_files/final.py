"""The *final* files of a run: those that its working directory has after the last entry of its journal.

An entry keeps all its changes when their contents are released, and those only get a `problem`. So a journal is valid
however many of its entries have been rewritten, and a step that uses a released file parks.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec
import trio
from msgspec.structs import replace

from graft.engine.driver.state.view import StateView
from graft.engine.records import FILE_CHANGES, Run, series_key
from graft.formatting import join_names
from graft.service.carried_files import journal
from graft.service.carried_files.journal import Change, CopyState, Entry, Pending

Places = frozenset[tuple[int, bytes]]
"""Some changes, each as the position of its entry and its path."""


def read_entry(view: StateView, run: Run, position: int) -> Entry | None:
    """Return an entry of a run's journal, or None if the run has been removed."""
    data = view.get("values", series_key(run.no, FILE_CHANGES, position))
    return None if data is None else msgspec.json.decode(data, type=Entry)


def read_entries(view: StateView, run: Run) -> Iterator[Entry]:
    for position in range(run.file_changes):
        if (entry := read_entry(view, run, position)) is None:
            return
        yield entry


async def read_journal(view: StateView, run: Run) -> CopyState:
    state = CopyState("", "")
    for entry in read_entries(view, run):
        state.read(entry)
        await trio.lowlevel.checkpoint()
    return state


async def find_final(view: StateView, run: Run, *, with_scratch: bool = False) -> list[Pending]:
    """Return the last changes of the paths in the working directory, in the journal's order."""
    return (await read_journal(view, run)).final_changes(with_scratch=with_scratch)


def places_of(changes: list[Pending]) -> Places:
    return frozenset((pending.position, pending.change.path) for pending in changes)


def without_scratch(entry: Entry) -> Entry:
    """Return an entry as a step sees it after the scratch directory has been deleted."""
    changes = entry.changes
    for change in changes:
        if change.is_scratch and change.kind != "deleted" and not change.is_mere_cache:
            _release(change, journal.SCRATCH_DELETED)
    return replace(entry, compressed=journal.compress(changes))


def keep_final(entry: Entry, position: int, final: Places, *, evicts: bool = False) -> tuple[Entry, list[Change]]:
    """Return an entry that offers only the files `final`, and those of them that need its pack."""
    changes = entry.changes
    for change in changes:
        if not change.is_stored:
            continue
        if (position, change.path) not in final:
            _release(change, journal.SUPERSEDED)
        elif evicts:
            _release(change, journal.EVICTED)
    packed = [change for change in changes if change.is_stored and change.size]
    return replace(entry, compressed=journal.compress(changes), pack=entry.pack if packed else None), packed


def describe_retained(paths: Iterable[bytes]) -> str:
    """Return the warning about the files that both a kept and a repeated step may have written."""
    names = join_names([Change(path, "file").name for path in sorted(paths)])
    return (
        f"a step that runs again has changed {names} before, and that was not reverted, because a kept step may have "
        "changed it too; if that is wrong, start a new run"
    )


def _release(change: Change, problem: str) -> None:
    change.problem = problem
    change.sha256 = b""
