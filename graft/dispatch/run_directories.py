"""The private directories of runs on one member, and their removal.

::

    scratch/RUN/              created by the first step that needs it
    bundles/RUN/BUNDLE-BOOT/  the run's copy of its bundle; an upgrade adds another one
    bundles/shared-VERSION/   the same, but read-only, for all runs of a version with shared hosts or pinned code

All survive a restart of the member, and a hook uses those of the run that called it. A run's are removed when it has
succeeded and its hooks have finished. After any other end `graft retry` may need them: the scratch directory stays
until the run is removed, and copies of bundles, which are large and can be unpacked again, for the latest few runs.
An encrypted data directory retains no plaintext: it stores both as archives, for just as long.

Shared code is removed once no unfinished run has used it and its hosts have exited, or when the member stops. Steps
cannot change it, so it is never archived.
"""

from __future__ import annotations

import logging
import os
import re
import shutil
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final
from zlib import crc32

import trio
from attrs import Factory, define

from graft.engine.driver.host import Host
from graft.engine.driver.observer import MemberObserver
from graft.engine.records import Run
from graft.platform.file_sync import sync_file_system
from graft.platform.files import rename_directory
from graft.security.keys.file_keys import file_key
from graft.statuses import FINAL
from graft.storage.directory import BUNDLES, FILES
from graft.storage.failures import translate
from graft.worker.files.file_clock import file_clock_ns
from graft.worker.workspace import LEDGER_SUFFIX, SCRATCH

RETAINED_RUNS: Final = 8  # unsuccessful runs whose copies of bundles stay
ARCHIVE_SUFFIX: Final = ".encrypted"
SHARED_PREFIX: Final = "shared-"
SHARED_IDLE_SECONDS: Final = 90.0  # longer than an idle host stays
_NAME: Final = re.compile(r"(\d+)-[0-9a-f]{8}")

log = logging.getLogger("graft.maintenance")


@define(eq=False)
class RunPaths:
    """The directories of one run, which need not exist."""

    scratch: str
    bundles: str
    since_ns: int = 0  # the run's start on the file clock; 0 until its first attempt in this process
    unpacked: dict[str, int] = Factory(dict)  # bundle -> time when unpacking finished
    boots: dict[str, str] = Factory(dict)  # bundle -> the boot in its copy's name
    unpacking: trio.Lock = Factory(trio.Lock)
    is_archived: bool = False  # attempts must wait for `RunDirectories.restore`
    needs_archiving: bool = True  # no archiving has been scheduled since the directories were last used
    checked_generation: int = 0  # the latest for which `lost_writer` was determined
    lost_writer: str = ""  # the first kept step whose scratch files are gone
    runs: set[int] = Factory(set)  # shared code only: the runs that used it, and were unfinished at the last sweep

    @property
    def archives(self) -> dict[str, str]:
        """The path of each directory's encrypted archive."""
        return {directory: directory + ARCHIVE_SUFFIX for directory in (self.bundles, self.scratch)}


class RunDirectories(MemberObserver):
    """The directories below the data directory `root`. Removals run in `nursery`."""

    def __init__(self, host: Host, root: Path, nursery: trio.Nursery) -> None:
        self._host, self._root, self._nursery = host, root, nursery
        self._key = file_key(root / FILES)
        self._runs: dict[int, RunPaths] = {}
        self._callers: dict[int, int] = {}  # unfinished hook -> parent run
        self._retained: dict[int, RunPaths] = {}  # oldest first
        self._shared: dict[str, RunPaths] = {}  # by name
        for path in (*root.glob(f"{SCRATCH}/*"), *root.glob(f"{BUNDLES}/*")):
            if name := _NAME.fullmatch(path.name.removesuffix(LEDGER_SUFFIX).removesuffix(ARCHIVE_SUFFIX)):
                paths = self._runs[int(name[1])] = self._paths(name[0])
                for directory, archive in paths.archives.items():
                    if os.path.exists(directory):  # a crash may have left both
                        Path(archive).unlink(missing_ok=True)
                paths.is_archived = any(map(os.path.exists, paths.archives.values()))
            elif path.name.startswith(SHARED_PREFIX):  # an external job may still be working there
                self._shared[path.name] = self._paths(path.name)
                self._shared[path.name].runs.update(host.engine.state.runs)
            else:  # partly removed, or shared by the runs of an earlier release
                self._discard(str(path))
        self.state_replaced()
        host.observers.append(self)
        nursery.start_soon(self._sweep_shared)

    def paths_of(self, number: int) -> RunPaths:
        """Return the directories for an attempt of a run."""
        paths = self._runs.get(number)
        if paths is None or not paths.since_ns:
            run = self.find_run(number)
            assert run is not None, "a run with an attempt is in the state"
            if run.caller not in (0, number) and self.find_run(run.caller) is not None:
                self._callers[number] = run.caller
                return self.paths_of(run.caller)
            expected = self._paths(f"{number}-{crc32(run.id.encode()):08x}")
            if paths is None or paths.scratch != expected.scratch:
                paths = self._runs[number] = expected
            paths.since_ns = file_clock_ns(run.started_wall * 1_000_000)
        self._retained.pop(number, None)
        return paths

    def shared_paths(self, version: tuple[str, ...], number: int) -> RunPaths:
        """Return the directories of a version's read-only code, which stay while the run `number` is unfinished."""
        name = SHARED_PREFIX + sha256("/".join(version).encode()).hexdigest()[:32]
        if name not in self._shared:
            self._shared[name] = self._paths(name)
        self._shared[name].runs.add(number)
        return self._shared[name]

    async def _sweep_shared(self) -> None:
        """Remove the shared code that no run has used for a whole period, and at shutdown all that is not in use."""
        try:
            while True:
                await trio.sleep(SHARED_IDLE_SECONDS)
                for name, paths in list(self._shared.items()):
                    if not paths.runs and not paths.unpacking.locked():
                        self._discard(self._shared.pop(name).bundles)
                    paths.runs = set(filter(self._is_unfinished, paths.runs))
        finally:
            for paths in self._shared.values():
                if not any(map(self._is_unfinished, paths.runs)):
                    self._discard(paths.bundles)

    def _is_unfinished(self, number: int) -> bool:
        run = self.find_run(number)
        return run is not None and run.status not in FINAL

    def _paths(self, name: str) -> RunPaths:
        return RunPaths(f"{self._root}/{SCRATCH}/{name}", f"{self._root}/{BUNDLES}/{name}")

    def find_run(self, number: int) -> Run | None:
        return self._host.engine.state.runs.get(number) or self._host.view.run(number)

    def run_finished(self, number: int) -> None:
        self.release(number)
        self._callers.pop(number, None)

    def state_replaced(self) -> None:
        for number in sorted(self._runs):
            if number < self._host.engine.state.meta.next_run:  # later runs have not been applied yet
                self.release(number)

    def release(self, number: int) -> None:
        """Remove the directories that a run no longer needs, if any."""
        number = self._callers.get(number, number)
        paths = self._runs.get(number)
        if paths is None or paths.unpacking.locked():
            return
        run = self.find_run(number)
        if run is not None and (run.status not in FINAL or self._awaits_hooks(run)):
            return
        if run is None or not run.has_scratch_files:  # Otherwise a retry would take its absence for a loss.
            with suppress(OSError):
                os.rmdir(paths.scratch)  # most are empty
        if run is not None and run.status != "succeeded":
            if self._key and paths.needs_archiving and any(map(os.path.exists, paths.archives)):
                paths.is_archived, paths.needs_archiving = True, False
                self._nursery.start_soon(self._archive, number, paths)
                return
            if os.path.exists(paths.bundles) or os.path.exists(paths.archives[paths.bundles]):
                self._retain(number, paths)
                return
            if paths.is_archived or os.path.exists(paths.scratch) or os.path.exists(paths.scratch + LEDGER_SUFFIX):
                return
        del self._runs[number]
        self._retained.pop(number, None)
        for path in (paths.scratch, paths.scratch + LEDGER_SUFFIX, paths.bundles):
            self._discard(path)
        if paths.is_archived:
            paths.is_archived = False
            for archive in paths.archives.values():
                self._discard(archive)

    async def _archive(self, number: int, paths: RunPaths) -> None:
        from graft.service.maintenance.directory_archive import write_archive

        with trio.CancelScope(shield=True):  # `graft run` exits as soon as its run has finished
            async with paths.unpacking:
                if not paths.is_archived:  # already retried or removed
                    return
                self._retained.pop(number, None)  # an eviction now would leave a partial archive
                paths.unpacked.clear()
                for directory, archive in paths.archives.items():
                    try:
                        if os.access(directory, os.F_OK):
                            await trio.to_thread.run_sync(write_archive, directory, archive, self._key, paths.scratch)
                            self._discard(directory)
                    except (OSError, RecursionError) as error:
                        log.warning("%s cannot be encrypted, and stays plaintext: %s", directory, error)
        self.release(number)

    async def restore(self, paths: RunPaths) -> None:
        """Decrypt a run's archived directories. Raises StorageError."""
        from graft.service.maintenance.directory_archive import extract_archive

        async with paths.unpacking:
            paths.needs_archiving = True
            for directory, archive in paths.archives.items():
                try:
                    if not os.access(directory, os.F_OK) and os.access(archive, os.F_OK):
                        await trio.to_thread.run_sync(extract_archive, directory, archive, self._key, paths.scratch)
                        # The archive is about to be removed.
                        await trio.to_thread.run_sync(sync_file_system, os.path.dirname(directory))
                except OSError as error:
                    raise translate(error, Path(directory).parent) from error
                self._discard(archive)
            paths.is_archived = False

    def _awaits_hooks(self, run: Run) -> bool:
        live = [hook.no for hook in self._host.view.hooks_of(run, run.hooks) if hook.status not in FINAL]
        self._callers |= dict.fromkeys(live, run.no)
        return bool(live)

    def _retain(self, number: int, paths: RunPaths) -> None:
        self._retained[number] = paths
        if len(self._retained) > RETAINED_RUNS:
            oldest = self._retained.pop(next(iter(self._retained)))
            oldest.unpacked.clear()
            self._discard(oldest.bundles)
            self._discard(oldest.archives[oldest.bundles])

    def _discard(self, path: str) -> None:
        """Rename `path` immediately, since a retry may reuse it, and delete it in the background."""
        if os.access(path, os.F_OK):
            trash = os.path.join(os.path.dirname(path), f".removed-{os.urandom(8).hex()}")
            with suppress(OSError):
                rename_directory(path, trash)
                self._nursery.start_soon(_remove_later, trash)


async def _remove_later(path: str) -> None:
    with trio.CancelScope(shield=True):  # `graft run` exits as soon as its run has finished
        await trio.to_thread.run_sync(_remove_tree, path)


def _remove_tree(path: str) -> None:
    with suppress(OSError):
        os.unlink(path)  # an archive
    shutil.rmtree(path, ignore_errors=True)
    if os.geteuid() != 0 and not os.path.islink(path):  # steps may have made directories read-only
        with suppress(OSError):
            os.chmod(path, 0o700)
        for parent, names, _ in os.walk(path):
            for directory in (os.path.join(parent, name) for name in names):
                if not os.path.islink(directory):
                    with suppress(OSError):
                        os.chmod(directory, 0o700)
        shutil.rmtree(path, ignore_errors=True)
