"""The conversion of a job's untrusted report into an outcome that is safe to replicate."""

from __future__ import annotations

import os
import tempfile
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from attrs import evolve, frozen
from msgspec.structs import replace

from graft.errors import StorageError
from graft.executors.interface import JobRejected, JobStore
from graft.executors.jobs.blobs import download_blob, relocate_outcome
from graft.executors.jobs.logs import LogReceiver
from graft.executors.jobs.records import Report, decode, failure, output_name
from graft.executors.jobs.run_files import RunFiles
from graft.executors.jobs.write_back import Conflict
from graft.expressions.dataflow import StepDataflow
from graft.expressions.result_reads import is_change_read
from graft.plan import ErrorRecord
from graft.plan.error_types import JOB_FAILED
from graft.plan.spilled import MARK
from graft.storage.blobs import BlobDirectory
from graft.worker.assignment import Assignment, Outcome
from graft.worker.files.write_ledger import writer_of
from graft.worker.hosts.wire import validate_outcome
from graft.worker.logs.redaction import Redactor
from graft.worker.secrets import SECRET_HINT

CONFLICT_HINT: Final = (
    "the job worked in a copy, and the file was changed meanwhile or was not part of that copy; "
    "give each step its own file in `ctx.scratch` or $GRAFT_SCRATCH"
)
_WRITE_LOCK: Final = threading.Lock()  # runs and executors may share a directory


@frozen
class Collector:
    """The collector of one job. `redactor` has all secrets of the run, including those that the job did not get."""

    store: JobStore
    owner: str
    key: str
    blobs: BlobDirectory
    run: RunFiles
    log: LogReceiver
    redactor: Redactor | None

    def collect(self, assignment: Assignment, data: bytes | None) -> Outcome | None:
        """See `JobTransport.collect`. This blocks, and may be repeated."""
        if data is None:
            self.log.receive()
            return None
        try:
            return self._collect(assignment, decode(data, Report))
        except (ValueError, RecursionError, OverflowError) as error:
            outcome = failure(JOB_FAILED, "the job's outcome is invalid", str(error))
        except (OSError, StorageError, JobRejected) as error:
            outcome = failure(JOB_FAILED, f"the job's outputs cannot be collected: {error}")
        except Conflict as error:
            outcome = failure(JOB_FAILED, f"the job's change to {error} conflicts with the file here", CONFLICT_HINT)
        return validate_outcome(outcome, assignment)

    def _collect(self, assignment: Assignment, report: Report) -> Outcome:
        self.log.finish(report.log_chunks, report.log_tail)
        outcome, workspace = validate_outcome(report.outcome, assignment), assignment.workspace
        stored = outcome.named_hashes()
        foreign = {sha256 for sha256 in stored if sha256 not in report.blobs and not assignment.may_read(sha256)}
        if not foreign.isdisjoint(outcome.stored_hashes()):
            raise JobRejected("they refer to a stored file that the namespace does not have")
        stored -= foreign
        for sha256 in stored:
            if self.blobs.has(sha256) and assignment.may_read(sha256):
                self.blobs.touch(sha256)
            elif sha256 in report.blobs:
                download_blob(self.store, output_name(self.owner, self.key, sha256), sha256, self.blobs)
        pairs = ((report.scratch, workspace.scratch), (report.bundle, workspace.bundle))
        moves = {old: new for old, new in pairs if old and new and old != new}
        if report.changes:
            try:
                self._write_back(assignment, report, moves, stored)
            except Conflict:
                if outcome.status == "succeeded":  # otherwise the step's own error matters more
                    raise
        if not moves and not self.redactor:
            return outcome
        outcome = relocate_outcome(outcome, moves, self.blobs if assignment.may_spill else None)
        return validate_outcome(
            _redact(outcome, self.redactor, assignment.dataflow) if self.redactor else outcome, assignment
        )

    def _write_back(
        self, assignment: Assignment, report: Report, moves: Mapping[bytes, bytes], stored: set[str]
    ) -> None:
        changes = [replace(change, path=_move(change.path, moves)) for change in report.changes]
        for change in changes:
            if assignment.workspace.forbids_writing(path := os.fsdecode(change.path)):
                raise JobRejected(f"it changed {path}, but {assignment.workspace.read_only_hint}")
            if not self.run.may_write(path):
                raise JobRejected(f"it changed {path}, which is outside the run's directories")
        with tempfile.TemporaryDirectory(prefix="graft-") as directory:
            downloads = BlobDirectory(Path(directory))
            sources = {}
            for sha256 in {change.after.sha256 for change in changes if change.after and change.after.kind == "file"}:
                sources[sha256] = self.blobs if sha256 in stored else downloads
                if not sources[sha256].has(sha256):
                    download_blob(self.store, output_name(self.owner, self.key, sha256), sha256, sources[sha256])
            with self.run.lock, _WRITE_LOCK:
                self.run.write_back.apply(self.key, writer_of(assignment), changes, sources, stored)


def _move(path: bytes, moves: Mapping[bytes, bytes]) -> bytes:
    return next((new + path[len(old) :] for old, new in moves.items() if (path + b"/").startswith(old + b"/")), path)


def _redact(outcome: Outcome, redactor: Redactor, dataflow: StepDataflow) -> Outcome:
    def redact_error(error: ErrorRecord) -> ErrorRecord:
        title, detail = redactor.text(error.title), redactor.text(error.detail)
        return evolve(error, title=title, detail=detail, cause=tuple(map(redact_error, error.cause)))

    value, state = (
        redactor.json(data) if data and MARK not in data else data for data in (outcome.value, outcome.state)
    )
    if outcome.status == "succeeded" and dataflow.strictness != "lenient":
        is_read = bool(outcome.value and value and is_change_read(outcome.value, value, dataflow.read_paths))
        if is_read or state != outcome.state:
            title = f"the {'result' if is_read else 'state update'} contains a secret, which cannot be stored"
            return replace(failure("output_schema", title, SECRET_HINT), is_permanent=True)
    return replace(outcome, value=value, state=state, error=outcome.error and redact_error(outcome.error))
