"""Run workspaces: a scratch directory and, for a bundled run, a copy of the bundle.

The bundle is unpacked before the run's first step on this member, and steps may modify it like a local flow directory.
It is not synced to disk, so it is trusted only until the next reboot. `run_directories` removes it.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import trio
from msgspec.structs import replace

from graft.api.blob_fetch import Fetch, fetch_all, no_fetch, read_bundle
from graft.api.bundles import BundledFile, create_layout, split_base
from graft.dispatch.run_directories import RunDirectories, RunPaths
from graft.engine.driver.host import AttemptRunner, Host
from graft.engine.records import NONE
from graft.errors import GraftError, StoreCorrupt
from graft.ids import StepKey, short_hash
from graft.interfaces import BlobStore
from graft.plan import ErrorRecord
from graft.plan.artifacts import WORKSPACES_SINCE
from graft.platform.processes import boot_id
from graft.service.queries.history import FILES
from graft.storage.failures import translate
from graft.worker import Assignment, Outcome, Settle
from graft.worker.files.file_clock import wait_for_file_clock
from graft.worker.heartbeat import ProgressNote
from graft.worker.workspace import Workspace

STAGING_PREFIX: Final = ".new-"


class WorkspaceWorker:
    """A worker that adds the run's workspace to each assignment. Satisfies `AttemptRunner`.

    `directory` is the data directory. `owner_of` maps a run id to a path that belongs to the user of its steps.
    """

    def __init__(
        self,
        worker: AttemptRunner,
        host: Host,
        directory: Path,
        nursery: trio.Nursery,
        fetch: Fetch = no_fetch,
        owner_of: Callable[[str], Path] | None = None,
    ) -> None:
        assert host.environment.blobs is not None, "bundles require a blob store"
        self._worker, self._host, self._nursery, self._fetch = worker, host, nursery, fetch
        self._blobs: BlobStore = host.environment.blobs
        self._root, self._boot = directory.resolve(), boot_id()[:8]
        self._owner_of = owner_of or (lambda run_id: self._root / FILES)
        self._directories = RunDirectories(host, self._root, nursery)
        self._waiting: dict[tuple[StepKey, int], trio.CancelScope] = {}

    def start(self, assignment: Assignment, settle: Settle) -> None:
        paths = self._directories.paths_of(assignment.key[0])
        scratch = os.fsencode(paths.scratch)
        modes = self._host.environment.transport is None or self._host.driver.version >= WORKSPACES_SINCE
        bundle, subpath = split_base(str(assignment.base)) or ("", "")
        if not bundle and not paths.is_archived:
            workspace = Workspace(scratch, b"", paths.since_ns, modes, self._follows_reuse(assignment))
            self._worker.start(replace(assignment, workspace=workspace), settle)
        elif bundle in paths.unpacked and not paths.is_archived:
            copy = self._bundle_path(paths, bundle)
            workspace = Workspace(scratch, os.fsencode(copy), paths.unpacked[bundle], modes)
            self._worker.start(replace(assignment, base=copy / subpath, workspace=workspace), settle)
        elif (assignment.key, assignment.token) not in self._waiting:
            self._waiting[assignment.key, assignment.token] = trio.CancelScope()
            self._nursery.start_soon(self._unpack_and_start, paths, bundle, assignment, settle)

    def _follows_reuse(self, assignment: Assignment) -> bool:
        """Return whether a step with output paths may collect the files of an earlier one that did not have to run."""
        node, values = assignment.node, self._host.values
        if not (node.artifacts or getattr(node.action, "output_path", None)) or not (node.needs or node.after):
            return False
        scope = values.scope(*assignment.key[:2])
        while scope.node != NONE:  # a map or a loop
            scope = values.scope(scope.run, scope.parent_scope)
        nodes = values.graph(scope).block.nodes
        earlier = (ordinal for ordinal, other in enumerate(nodes) if other.name in (*node.needs, *node.after))
        steps = (values.step(scope.run, scope.no, ordinal) for ordinal in earlier)
        return any(step is not None and step.reason.startswith("taken from") for step in steps)

    def _bundle_path(self, paths: RunPaths, bundle: str) -> Path:
        return Path(paths.bundles, f"{short_hash(bundle)}-{self._boot}")

    async def _unpack_and_start(self, paths: RunPaths, bundle: str, assignment: Assignment, settle: Settle) -> None:
        problem: GraftError | None = None
        with self._waiting[assignment.key, assignment.token] as scope:
            try:
                if paths.is_archived:
                    await self._directories.restore(paths)
                if bundle:
                    await self._ensure_unpacked(paths, bundle, self._owner_of(assignment.run_id))
            except GraftError as error:
                problem = error
        del self._waiting[assignment.key, assignment.token]
        if assignment.key not in self._host.engine.state.steps:  # the run continued without this member
            scope.cancel()
        self._directories.release(assignment.key[0])
        if scope.cancel_called:  # not `cancelled_caught`: the unpacking thread runs to completion
            settle(assignment, Outcome("cancelled"))
        elif problem is None:
            self.start(assignment, settle)
        else:  # the attempt may succeed on another member
            subject = "run's archived files" if paths.is_archived else "flow's bundle"
            title = f"cannot unpack the {subject}: {problem.message}"
            settle(
                assignment,
                Outcome("lost", error=ErrorRecord("shortage", title, "", assignment.path, assignment.attempt)),
            )

    async def _ensure_unpacked(self, paths: RunPaths, bundle: str, owner: Path) -> None:
        async with paths.unpacking:
            if bundle in paths.unpacked:
                return
            target = self._bundle_path(paths, bundle)
            if not target.is_dir():  # otherwise it was unpacked before a restart
                files = await read_bundle(self._blobs, self._fetch, bundle)
                hashes = {file.sha256 for file in files}
                missing = await trio.to_thread.run_sync(lambda: [name for name in hashes if not self._blobs.has(name)])
                if missing and await fetch_all(self._blobs, self._fetch, missing):
                    raise StoreCorrupt("some of its files are not on any reachable member")
                await trio.to_thread.run_sync(unpack, self._blobs, files, target, owner)
            paths.unpacked[bundle] = await trio.to_thread.run_sync(_open_for_steps, target.parent)

    # Delegation to the wrapped worker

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


def _open_for_steps(directory: Path) -> int:
    """Let steps reach a run's bundles. Return a timestamp that separates the unpacked files from those they write."""
    try:
        directory.parent.chmod(0o755)
        unpacked_ns = directory.stat().st_mtime_ns
    except OSError as error:
        raise translate(error, directory) from error
    wait_for_file_clock(unpacked_ns)
    return unpacked_ns + 1


def unpack(blobs: BlobStore, files: Sequence[BundledFile], target: Path, owner: Path) -> None:
    """Atomically unpack a bundle into `target`. Raises StorageError.

    The result gets the ownership of the path `owner`, that is, the worker user. That user does not own the parent and
    receives the contents last, or it could plant a symlink and make root write elsewhere.
    """
    staging: Path | None = None
    try:
        target.parent.mkdir(parents=True, exist_ok=True)
        target.parent.chmod(0o755)
        staging = Path(tempfile.mkdtemp(prefix=STAGING_PREFIX, dir=target.parent))
        for file in create_layout(files, staging):
            _write(blobs, file, staging / file.path)
        _chown_tree(staging, os.stat(owner))
        shutil.rmtree(target, ignore_errors=True)
        staging.rename(target)
    except OSError as error:
        raise translate(error, target.parent) from error
    finally:
        if staging is not None:  # already renamed, or incomplete
            shutil.rmtree(staging, ignore_errors=True)


def _write(blobs: BlobStore, file: BundledFile, path: Path) -> None:
    remaining = file.size
    with open(path, "xb") as copy:
        for chunk in blobs.read(file.sha256):
            remaining -= len(chunk)
            if remaining < 0:
                raise StoreCorrupt(f"{file.path} is larger than its size in the bundle manifest")
            copy.write(chunk)
    path.chmod(0o755 if file.is_program else 0o644)


def _chown_tree(staging: Path, owner: os.stat_result) -> None:
    """Transfer ownership bottom-up, so that the tree stays inaccessible until it is complete."""
    is_ours = owner.st_uid == os.geteuid()
    for directory, _, names in os.walk(staging, topdown=False):
        for path in (*(os.path.join(directory, name) for name in names), directory):
            if path == directory:
                os.chmod(path, 0o700 if path == str(staging) and not is_ours else 0o755)
            if not is_ours:
                os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
