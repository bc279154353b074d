"""The directories of runs whose files came as a bundle: made on a member before the first step there begins.

::

    bundles/SHA256/   the files of one bundle, for all runs that have it, as they share a directory on a laptop

Steps may write there as on a laptop, also to what the bundle brought: a report that the flow made at home came along,
and is made anew here. So it is a copy, and not the kept files themselves. The name says what was in it, so a process
that imported a module from there need not import it again for the next run.

It goes when the last run has ended that had a step here.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import trio
from attrs import Factory, define
from msgspec.structs import replace

from graft.api.bundles import BundledFile, split_base
from graft.engine_driver.bundles import Fetch, always_here, fetch_all, read_bundle
from graft.engine_driver.history import FILES
from graft.engine_driver.host import AttemptRunner, Host
from graft.engine_driver.observer import MemberObserver
from graft.errors import GraftError, StoreCorrupt
from graft.ids import StepKey
from graft.interfaces import BlobStore
from graft.plan import ErrorRecord
from graft.storage.failures import translate
from graft.worker import Assignment, Outcome, Settle
from graft.worker.pulse import ProgressNote

NEW: Final = ".new-"


@define(eq=False)
class _Place:
    """The directory of a bundle, here. `runs`: those that have had a step in it, and have not ended."""

    bundle: str
    runs: set[int] = Factory(set)
    is_there: bool = False
    changing: trio.Lock = Factory(trio.Lock)


class UnpackingWorker(MemberObserver):
    """A worker for runs that may have a bundle as their directory. Satisfies `AttemptRunner`.

    `directory` stands beside that of the kept files; nothing that is in it is needed when a process begins.
    """

    def __init__(
        self, worker: AttemptRunner, host: Host, directory: Path, nursery: trio.Nursery, fetch: Fetch = always_here
    ) -> None:
        assert host.site.blobs is not None, "who takes bundles keeps files"
        self._worker, self._host, self._nursery, self._fetch = worker, host, nursery, fetch
        self._blobs: BlobStore = host.site.blobs
        self._directory = directory.absolute()
        self._places: dict[str, _Place] = {}
        self._waiting: dict[tuple[StepKey, int], trio.CancelScope] = {}
        host.observers.append(self)

    def start(self, assignment: Assignment, settle: Settle) -> None:
        found = split_base(str(assignment.base))
        if found is None:
            self._worker.start(assignment, settle)
            return
        bundle, below = found
        place = self._places.setdefault(bundle, _Place(bundle))
        place.runs.add(assignment.key[0])
        here = replace(assignment, base=self._directory / bundle / below)
        if place.is_there:
            self._worker.start(here, settle)
        elif (here.key, here.token) not in self._waiting:
            self._waiting[here.key, here.token] = scope = trio.CancelScope()
            self._nursery.start_soon(self._start_later, scope, place, here, settle)

    async def _start_later(self, scope: trio.CancelScope, place: _Place, here: Assignment, settle: Settle) -> None:
        problem: GraftError | None = None
        with scope:
            try:
                await self._make(place)
            except GraftError as error:
                problem = error
        del self._waiting[here.key, here.token]
        if scope.cancel_called:  # and perhaps not caught: a thread that lays files out goes on to its end
            settle(here, Outcome("cancelled"))
        elif problem is None:
            self._worker.start(here, settle)
        else:  # another member may have better luck
            title = f"what the flow reads could not be laid out here: {problem.message}"
            settle(here, Outcome("lost", error=ErrorRecord("shortage", title, "", here.path, here.attempt)))

    async def _make(self, place: _Place) -> None:
        async with place.changing:
            if place.is_there:
                return
            files = await read_bundle(self._blobs, self._fetch, place.bundle)
            hashes = {each.sha256 for each in files}
            missing = await trio.to_thread.run_sync(lambda: [each for each in hashes if not self._blobs.has(each)])
            if missing and await fetch_all(self._blobs, self._fetch, missing):
                raise StoreCorrupt("no member that can be reached has all its files")
            target, owner = self._directory / place.bundle, self._directory.with_name(FILES)
            await trio.to_thread.run_sync(unpack, self._blobs, files, target, owner)
            place.is_there = True

    # When nothing needs it

    def run_finished(self, number: int) -> None:
        self._release(lambda run: run == number)

    def state_replaced(self) -> None:
        live = {run.no for run in self._host.engine.state.live_runs()}
        self._release(lambda run: run not in live)

    def _release(self, has_ended: Callable[[int], bool]) -> None:
        for place in self._places.values():
            if ended := set(filter(has_ended, place.runs)):
                place.runs -= ended
                if not place.runs:
                    self._nursery.start_soon(self._clear, place)

    async def _clear(self, place: _Place) -> None:
        async with place.changing:
            if not place.runs and place.is_there:
                place.is_there = False
                await trio.to_thread.run_sync(
                    partial(shutil.rmtree, ignore_errors=True), self._directory / place.bundle
                )
            if not place.runs and self._places.get(place.bundle) is place:
                del self._places[place.bundle]

    # As the worker does it

    def cancel(self, key: StepKey, token: int) -> None:
        scope = self._waiting.get((key, token))
        if scope is None:
            self._worker.cancel(key, token)
        else:
            scope.cancel()

    def limit_slots(self, count: int | None) -> None:
        self._worker.limit_slots(count)

    def progress(self, run_no: int) -> Sequence[tuple[StepKey, ProgressNote]]:
        return self._worker.progress(run_no)


def unpack(blobs: BlobStore, files: Sequence[BundledFile], target: Path, owner: Path) -> None:
    """Make the directory `target` of the files of a bundle: as a whole, or not at all. Raises StorageError.

    It belongs to whom `owner` belongs to: the user of steps. The directory around it does not, and what is in it is
    handed over last: that user could put a link in the place of a file, and have root write elsewhere.
    """
    made: Path | None = None
    try:
        target.parent.mkdir(parents=True, exist_ok=True)
        target.parent.chmod(0o755)
        made = Path(tempfile.mkdtemp(prefix=NEW, dir=target.parent))
        for each in files:
            place = made / each.path
            place.parent.mkdir(parents=True, exist_ok=True)
            _write(blobs, each, place)
        _hand_over(made, os.stat(owner))
        shutil.rmtree(target, ignore_errors=True)
        made.rename(target)
    except OSError as error:
        raise translate(error, target.parent) from error
    finally:
        if made is not None:  # it has another name by now, or is not whole
            shutil.rmtree(made, ignore_errors=True)


def _write(blobs: BlobStore, file: BundledFile, place: Path) -> None:
    left = file.size
    with open(place, "xb") as copy:
        for piece in blobs.read(file.sha256):
            left -= len(piece)
            if left < 0:
                raise StoreCorrupt(f"{file.path} is larger than the list of its bundle says")
            copy.write(piece)
    place.chmod(0o755 if file.is_program else 0o644)


def _hand_over(made: Path, owner: os.stat_result) -> None:
    """From the inside out: nobody else may enter before all is done."""
    is_ours = owner.st_uid == os.geteuid()
    for place, _, names in os.walk(made, topdown=False):
        for each in (*(os.path.join(place, name) for name in names), place):
            if each == place:
                os.chmod(each, 0o755)
            if not is_ours:
                os.chown(each, owner.st_uid, owner.st_gid, follow_symlinks=False)
