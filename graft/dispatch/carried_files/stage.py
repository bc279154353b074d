"""The stage of the dispatch pipeline that applies a run's journal before an attempt, and extends it afterwards."""

from __future__ import annotations

import logging
import math
import os
import re
import stat
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final
from weakref import WeakKeyDictionary

import msgspec
import trio
from msgspec.structs import replace

from graft.api.bundles import split_base
from graft.dispatch.blobs import FileReplicas, input_hashes
from graft.dispatch.carried_files import journal
from graft.dispatch.carried_files.journal import Change, CopyState, Entry
from graft.dispatch.carried_files.trees import CHUNK_BYTES, Scan, TooManyFiles, Tree, as_bundled
from graft.dispatch.run_directories import RunPaths
from graft.dispatch.stages import Attempt, Stage, Wait
from graft.dispatch.workspaces import Workspaces
from graft.engine.commands import RecordFiles
from graft.engine.driver.host import Host
from graft.engine.records import FILE_CHANGES, Run, series_key
from graft.engine.registries import carried_files, quotas
from graft.errors import GraftError, Rejected, StorageError
from graft.ids import StepKey
from graft.namespaces import namespace_of
from graft.plan import ErrorRecord, Plan
from graft.plan.artifacts import SCRATCH_VARIABLE, stored_file
from graft.plan.calls import is_async, is_function
from graft.platform.files import read_file
from graft.storage.directory import BUNDLES
from graft.worker import Assignment, HostSettings, Outcome
from graft.worker.files.file_clock import file_clock_ns
from graft.worker.hosts.environment import host_environment
from graft.worker.logs.redaction import Redactor
from graft.worker.secrets import MAX_SECRET_BYTES
from graft.worker.workspace import SCRATCH, MissingFile

INLINE_FILES: Final = 64  # A copy with no more paths is scanned without a thread.
MAX_MISSING: Final = 1000  # Beyond this, an attempt is told about directories instead of their files.
SPOOLED_BYTES: Final = 8 << 20
FETCH_SECONDS: Final = 10.0
STORE_SECONDS: Final = 120.0  # After this, as in an outage of a bucket, only names are recorded.
RETRY_SECONDS: Final = 0.2
FOREIGN_PATH: Final = "an absolute path into the run's directory on another member; return a relative path instead"

log = logging.getLogger("graft.maintenance")


class _Copy:
    """One member's copy of a run's directories. Scans and updates take turns, under `lock`."""

    def __init__(self, tree: Tree, owner: int, bundle: str, unpacked_ns: int) -> None:
        self.tree = tree
        self.owner = owner
        self.bundle = bundle
        self.unpacked_ns = unpacked_ns
        self.state = CopyState(bundle)
        self.lock = trio.Lock()
        self.known: Scan = {}  # the paths as the bundle or the journal has them
        self.is_scanned = False  # `known` has the bundle's files
        # A lost attempt leaves changes that would compete with those of its successor on another member.
        self.may_have_leftovers = False
        self.leftovers: Scan = {}
        self.started: dict[tuple[StepKey, int], int] = {}  # when each attempt began whose changes are unrecorded
        self.hidden: set[str] = set()  # the values of the run's secret params
        self.scans = 0  # how many have begun
        self.recorded_scan = 0  # the number of the latest whose changes are in the journal

    @property
    def busy_since_ns(self) -> int:
        """The earliest time at which a running attempt can have changed a file."""
        return min(self.started.values(), default=time.time_ns())


class CarriedFiles(Stage):
    """A stage that gives a step the files of earlier ones. A run stores at most `max_bytes` of them."""

    def __init__(
        self, host: Host, files: FileReplicas, workspaces: Workspaces, settings: HostSettings, max_bytes: int
    ) -> None:
        assert host.environment.blobs is not None, "a cluster member requires a blob store"
        self._host = host
        self._blobs = host.environment.blobs
        self._files = files
        self._workspaces = workspaces
        self._settings = settings
        self._max_bytes = max_bytes
        self._copies = WeakKeyDictionary[RunPaths, _Copy]()
        self._attempts: dict[tuple[StepKey, int], _Copy] = {}
        self._foreign: set[tuple[StepKey, int]] = set()  # the attempts that are given a path of another member

    # Before an attempt

    def prepare(self, attempt: Attempt) -> Outcome | Wait | None:
        assignment = attempt.assignment
        run = self._journal_run(assignment)
        if run is None:
            return None
        if isinstance(attempt.awaited, _Copy):
            copy = attempt.awaited
            attempt.awaited = None
        else:
            copy = self._copy_of(assignment, run)
            if (
                not copy.is_scanned
                or copy.may_have_leftovers
                or self._next_entry(copy, assignment)
                or self._due(copy, assignment)
            ):
                return Wait(partial(self._catch_up, copy, attempt))
        identity = (assignment.key, assignment.token)
        is_strict = self._plan_of(run).missing_files == "fail"
        if copy.state.has_paths and _has_foreign_path(assignment):
            if is_strict:
                error = ErrorRecord(
                    "expression", f"the step uses {FOREIGN_PATH}", "", assignment.path, assignment.attempt
                )
                return Outcome("failed", error=error)
            self._foreign.add(identity)
        self._attempts[identity] = copy
        copy.started.setdefault(identity, file_clock_ns(time.time_ns()))
        copy.hidden |= assignment.hidden
        if assignment.token != 1:  # A repeated attempt may build on them.
            copy.leftovers = {}
        if missing := _limited(list(copy.state.missing(is_job=assignment.job is not None))):
            workspace = replace(assignment.workspace, missing=missing, fails_if_missing=is_strict)
            attempt.assignment = replace(assignment, workspace=workspace)
        return None

    def _journal_run(self, assignment: Assignment) -> Run | None:
        """Return the run whose directories an attempt uses, or None if they do not follow it."""
        host = self._host
        if host.driver.version < RecordFiles.since_version or assignment.workspace.is_read_only:
            return None
        run = host.engine.state.runs.get(assignment.key[0])
        if run is None or is_function(assignment.node) or assignment.trial_base is not None:
            return None
        run = (run.caller and self._workspaces.directories.find_run(run.caller)) or run
        if not run.file_changes and len(host.engine.state.members) < 2:
            return None
        plan = self._plan_of(run)
        return None if is_async(plan.root) or plan.hosts == "shared" else run

    def _plan_of(self, run: Run) -> Plan:
        return self._host.values.plan(run.no).plan

    def _copy_of(self, assignment: Assignment, run: Run) -> _Copy:
        workspace = assignment.workspace
        paths = self._workspaces.directories.paths_of(assignment.key[0])
        bundle = (split_base(run.base) or ("", ""))[0] if workspace.bundle else ""
        copy = self._copies.get(paths)
        if copy is None or (copy.bundle, copy.unpacked_ns) != (bundle, workspace.since_ns):
            roots = {f"${SCRATCH_VARIABLE}".encode(): workspace.scratch} | ({b".": workspace.bundle} if bundle else {})
            owner = (os.geteuid(), os.getegid())
            with suppress(OSError):
                status = os.stat(self._workspaces.owner_of(assignment.run_id))
                owner = (status.st_uid, status.st_gid)
            copy = self._copies[paths] = _Copy(Tree(roots, owner), owner[0], bundle, workspace.since_ns)
        return copy

    def _next_entry(self, copy: _Copy, assignment: Assignment) -> Entry | None:
        """Return the first unread entry, unless the attempt is an item of a map, and that is one of its siblings'."""
        run = self._journal_run(assignment)
        if run is None or copy.state.cursor >= run.file_changes:
            return None
        data = self._host.view.get("values", series_key(run.no, FILE_CHANGES, copy.state.cursor))
        if data is None:  # The run has been removed.
            return None
        entry = msgspec.json.decode(data, type=Entry)
        items = assignment.node.for_each
        # A repeated attempt needs what its predecessor has left, and items that run one at a time may build on others.
        if items is None or items.max_parallel == 1 or assignment.token != 1 or assignment.node.repeat is not None:
            return entry
        is_sibling = (run.no, entry.scope) == assignment.key[:2]
        return None if is_sibling and not copy.may_have_leftovers else entry

    def _due(self, copy: _Copy, assignment: Assignment) -> list[journal.Pending]:
        due = [] if assignment.job is not None else copy.state.due(assignment.node.runs_on)
        return [pending for pending in due if not copy.state.is_settled(pending)]

    async def _catch_up(self, copy: _Copy, attempt: Attempt) -> Outcome | None:
        assignment = attempt.assignment
        run = self._journal_run(assignment)
        try:
            async with copy.lock:
                if not copy.is_scanned:
                    files = await self._workspaces.read_manifest(copy.bundle) if copy.bundle else ()
                    found = await trio.to_thread.run_sync(copy.tree.scan)
                    copy.known = as_bundled(found, files, copy.unpacked_ns)
                    copy.state.bundled = {b"./" + os.fsencode(file.path) for file in files}
                    # Without a journal, they may be from before the cluster had a second member.
                    copy.may_have_leftovers = found != copy.known and run is not None and run.file_changes > 0
                    copy.is_scanned = True
                while entry := self._next_entry(copy, assignment):
                    copy.state.read(entry)
                    await trio.lowlevel.checkpoint()
                if due := self._due(copy, assignment):
                    await self._apply(copy, due, assignment)
                if copy.may_have_leftovers:
                    await _find_leftovers(copy)
                await self._remove_superseded(copy)
        except (GraftError, OSError) as error:
            return attempt.outcome_lost(f"cannot read the run's directory: {error}")
        if assignment.key not in self._host.engine.state.steps:  # The run has continued without this member.
            return Outcome("cancelled")
        attempt.awaited = copy
        return None

    async def _apply(self, copy: _Copy, due: Sequence[journal.Pending], assignment: Assignment) -> None:
        packs = {pending.pack for pending in due if pending.change.size and not pending.change.problem} - {""}
        await self._files.prefetch(packs)
        with trio.move_on_after(FETCH_SECONDS), suppress(StorageError):
            for pack in packs:
                await self._files.fetch(pack)
        busy_since_ns = copy.busy_since_ns
        signatures, failures = await trio.to_thread.run_sync(
            copy.tree.apply, due, copy.known, busy_since_ns, self._blobs
        )
        copy.state.note_present(pending.change for pending in due if pending.change.path in signatures)
        copy.state.note_failures(failures)
        for path, signature in signatures.items():
            copy.known.pop(path, None)
            if signature is not None:
                copy.known[path] = signature
        # The member that changed a bundled file has already warned about it.
        paths = self._workspaces.directories.paths_of(assignment.key[0])
        paths.changed.update(os.fsdecode(path[2:]) for path in signatures if path.startswith(b"./"))

    async def _remove_superseded(self, copy: _Copy) -> None:
        """Remove what a lost attempt has added, such as a temporary file, once its successor has run elsewhere."""
        deletions = [
            journal.Pending(Change(path, "deleted"), "", ())
            for path, signature in copy.leftovers.items()
            if path not in copy.known and copy.state.is_superseded(path, signature.ctime_ns)
        ]
        if deletions:
            removed, _ = await trio.to_thread.run_sync(copy.tree.apply, deletions, {}, copy.busy_since_ns, self._blobs)
            for path in removed:
                copy.leftovers.pop(path, None)

    # After an attempt

    def finish(self, attempt: Attempt, outcome: Outcome) -> Outcome | Wait:
        assignment = attempt.assignment
        copy = self._attempts.pop((assignment.key, assignment.token), None)
        if copy is None:
            return outcome
        if (assignment.key, assignment.token) in self._foreign:
            self._foreign.remove((assignment.key, assignment.token))
            outcome = replace(outcome, missing_files=FOREIGN_PATH)
        run = self._host.engine.state.runs.get(assignment.key[0])
        copy.may_have_leftovers |= outcome.status == "lost" or not self._is_current(assignment)
        # No step follows a hook.
        is_wanted = outcome.status not in ("lost", "deferred") and run is not None and not run.caller
        if outcome.missing_files or _reveals_path(copy, assignment, outcome) or (is_wanted and not _is_unchanged(copy)):
            return Wait(partial(self._conclude, copy, copy.scans if is_wanted else -1, assignment, outcome), math.inf)
        del copy.started[assignment.key, assignment.token]
        return outcome

    async def _conclude(self, copy: _Copy, scans: int, assignment: Assignment, outcome: Outcome) -> Outcome:
        """Record an attempt's warning and its changes, unless a scan with a number above `scans` has recorded those."""
        try:
            if outcome.missing_files:
                await self._submit(assignment, warning=f"{assignment.path} uses {outcome.missing_files}")
            async with copy.lock:
                if _reveals_path(copy, assignment, outcome):
                    entry = Entry(assignment.key[1], (), copy.bundle, journal.compress([]), has_paths=True)
                    copy.state.has_paths = await self._submit(assignment, entry=msgspec.json.encode(entry))
                if copy.recorded_scan <= scans and self._is_current(assignment):
                    await self._record(copy, assignment)
        except OSError as error:
            text = f"the files of {assignment.path} may be missing on other members: {error}"
            log.warning("%s: %s", assignment.run_id, text)
            await self._submit(assignment, warning=text)
        finally:
            copy.may_have_leftovers |= not self._is_current(assignment)
            del copy.started[assignment.key, assignment.token]
        return replace(outcome, missing_files="")

    async def _record(self, copy: _Copy, assignment: Assignment) -> None:
        copy.scans += 1
        run = self._host.engine.state.runs[assignment.key[0]]
        namespace = namespace_of(run.id)
        plan = self._plan_of(run)
        is_full = quotas.check_storage(self._host.engine.state, namespace) is not None
        budget = 0 if is_full else self._max_bytes - run.carried_bytes
        secrets = partial(self._secrets_of, plan, namespace, copy.owner, set(copy.hidden))
        found, changes, pack = await trio.to_thread.run_sync(self._snapshot, copy, plan, budget, secrets)
        if pack is not None and not await self._store(namespace, pack):
            pack = None
            _mark_files(changes, journal.NOT_STORED)
        for change in changes:
            change.before = copy.state.version_of(change.path)
        if changes:
            steps = self._host.engine.state.steps
            follows_loss = any(steps[key].lost for key, _ in copy.started if key in steps)
            compressed = journal.compress(changes)
            entry = Entry(assignment.key[1], assignment.node.runs_on, copy.bundle, compressed, pack, follows_loss)
            if not await self._submit(assignment, entry=msgspec.json.encode(entry), size=pack["size"] if pack else 0):
                return
        copy.state.note_present(changes)
        copy.known = found
        copy.recorded_scan = copy.scans

    def _snapshot(
        self, copy: _Copy, plan: Plan, budget: int, secrets: partial[Redactor]
    ) -> tuple[Scan, list[Change], dict[str, Any] | None]:
        """Scan a copy, and store the changed files as one blob. This blocks. Raises OSError."""
        found = copy.tree.scan()
        for path, signature in copy.leftovers.items():
            if found.get(path) == signature:
                del found[path]
                found |= {path: copy.known[path]} if path in copy.known else {}
        changes = copy.tree.describe(copy.known, found)
        files = [change for change in changes if change.kind == "file"]
        if not (files and plan.carry_files):
            _mark_files(files, journal.TURNED_OFF)
            return found, changes, None
        try:
            with tempfile.SpooledTemporaryFile(SPOOLED_BYTES) as pack:
                copy.tree.pack(files, pack, budget, secrets())
                if not pack.tell():
                    return found, changes, None
                pack.seek(0)
                blob = self._blobs.put(iter(partial(pack.read, CHUNK_BYTES), b""))
        except (OSError, StorageError):
            _mark_files(files, journal.NOT_STORED)
            return found, changes, None
        return found, changes, stored_file("changes", blob.size, blob.sha256)

    async def _store(self, namespace: str, pack: dict[str, Any]) -> bool:
        with trio.move_on_after(STORE_SECONDS), suppress(StorageError):
            await self._files.replicate({pack["sha256"]}, pack["size"])
            await self._host.blob_owners.claim_with_retries(namespace, {pack["sha256"]})
            return True
        return False

    async def _submit(self, assignment: Assignment, *, entry: bytes = b"", size: int = 0, warning: str = "") -> bool:
        """Submit a `RecordFiles`, and return whether it has certainly taken effect."""
        while self._is_current(assignment):
            with suppress(Rejected, StorageError):
                command = RecordFiles(assignment.key, assignment.token, entry, size, warning, **self._host.stamp())
                await self._host.submitter.request(command)
                return self._is_current(assignment)
            await trio.sleep(RETRY_SECONDS)
        return False

    def _is_current(self, assignment: Assignment) -> bool:
        return carried_files.is_running(self._host.engine.state, assignment.key, assignment.token)

    def _secrets_of(self, plan: Plan, namespace: str, owner: int, values: set[str]) -> Redactor:
        """Add the declared secrets that the run's steps can read to the `values` of its params. This blocks."""
        settings = self._settings.for_namespace(namespace)
        environment = host_environment(os.environ, settings.pass_environment, settings.environment, None)
        for secret in (secret for block in plan.blocks for secret in block.secrets):
            if secret.source == "env":
                values.add(os.fsdecode(environment.get(os.fsencode(secret.ref), b"")))
                continue
            with suppress(OSError, ValueError):
                status = os.stat(secret.ref)
                if owner in (os.geteuid(), status.st_uid) or status.st_mode & (stat.S_IRGRP | stat.S_IROTH):
                    values.add(read_file(Path(secret.ref), MAX_SECRET_BYTES).decode().strip())
        return Redactor(values - {""})


async def _find_leftovers(copy: _Copy) -> None:
    """Note the files with unrecorded changes that no running attempt can have made."""
    copy.may_have_leftovers = False
    busy_since_ns = copy.busy_since_ns
    found = await trio.to_thread.run_sync(copy.tree.scan)
    changed = ((path, signature) for path, signature in found.items() if signature != copy.known.get(path))
    copy.leftovers = {path: signature for path, signature in changed if 0 < signature.ctime_ns < busy_since_ns}


def _reveals_path(copy: _Copy, assignment: Assignment, outcome: Outcome) -> bool:
    """Return whether a result is the run's first with an absolute path into a copy."""
    return not copy.state.has_paths and assignment.workspace.appears_in(outcome.value or b"")


def _has_foreign_path(assignment: Assignment) -> bool:
    """Return whether an attempt's inputs have an absolute path into another member's copy."""
    workspace = assignment.workspace
    # A run's directories have the same name on every member.
    name = re.escape(os.path.basename(workspace.scratch))
    pattern = re.compile(rb'"(/[^"]*?/(?:%b/%b|%b/%b/[^/"]+))[/"]' % (SCRATCH.encode(), name, BUNDLES.encode(), name))
    roots = input_hashes(assignment, lambda data: map(os.fsdecode, pattern.findall(data)))
    return not roots <= {os.fsdecode(workspace.scratch), os.fsdecode(workspace.bundle)}


def _is_unchanged(copy: _Copy) -> bool:
    """Return True if a quick look shows that a copy has nothing to record."""
    with suppress(TooManyFiles, OSError):
        return not copy.lock.locked() and len(copy.known) <= INLINE_FILES and copy.tree.scan(INLINE_FILES) == copy.known
    return False


def _mark_files(changes: Sequence[Change], problem: str) -> None:
    for change in changes:
        if change.kind == "file":
            change.problem = change.problem or problem


def _limited(missing: list[MissingFile]) -> tuple[MissingFile, ...]:
    if len(missing) <= MAX_MISSING:
        return tuple(missing)
    reason = Counter(file.reason for file in missing).most_common(1)[0][0]
    return tuple(MissingFile(path, reason) for path in journal.summarize((file.path for file in missing), MAX_MISSING))
