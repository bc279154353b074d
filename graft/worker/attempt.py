"""The state of a running attempt, and the preparation of its state updates."""

from __future__ import annotations

import math
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

import msgspec
import trio
from msgspec.structs import replace

from graft.errors import ExpressionError, StoreReadOnly, UsageError
from graft.expressions.result_reads import is_change_read
from graft.expressions.selection import reads_of, selecting
from graft.plan import ErrorRecord, Tree
from graft.plan.artifacts import files_in, is_stored
from graft.plan.calls import is_function
from graft.plan.error_types import UNUSABLE_RESULT
from graft.plan.records import SECRET_NAME_PREFIX
from graft.plan.state import MAX_STATE_BYTES, StateField, validate_update
from graft.plan.tags import TAG, escape, exported, may_hold_tags, view
from graft.statuses import WARNING_PREFIX, OutcomeStatus
from graft.utilities.safe_text import shorten
from graft.values.json_data import encode_json
from graft.worker.assignment import MAX_SOURCE_CHARS, Assignment, Outcome, Settle, Timer, retries_by_name
from graft.worker.chunks import Emitter
from graft.worker.failures import (
    DETAIL_CHARS,
    TIMED_OUT,
    TITLE_CHARS,
    AttemptLost,
    StepDeferred,
    StepFailure,
    StepSkipped,
    UnstorableResult,
    render_seconds,
)
from graft.worker.files.artifacts import StepFiles
from graft.worker.files.large_values import AttemptPayloads
from graft.worker.heartbeat import MAX_TEXT, MAX_VALUE_BYTES, HeartbeatMonitor, ProgressNote, wall_ms
from graft.worker.inputs import check_text_input, input_strictness
from graft.worker.logs.redaction import MASK_TEXT, Redactor
from graft.worker.logs.store import StepLog
from graft.worker.logs.tracebacks import user_traceback
from graft.worker.python.current_step import INIT_LOCK, PythonStep
from graft.worker.results import ALTERED_TEXT, BOM, decode_strictly, encode_result
from graft.worker.secrets import MASKED, SECRET_HINT
from graft.worker.spilled_inputs import InputLoader
from graft.worker.workspace import scratch_to_report

if TYPE_CHECKING:
    from graft.worker.cache.footprint_recorder import FootprintRecorder
    from graft.worker.files.output_claim import OutputClaim
    from graft.worker.resources import WorkerResources

EMPTY_TABLE: Tree = ("dict",)
NO_LOG = StepLog(None, 0)
MAX_WARNING_CHARS = 600
NO_STREAM = "`ctx.emit` has no effect on an external executor"
NESTED_STORE_HINT = (
    "a step cannot keep runs in its flow's directory: await the other flow in the function of an async flow, "
    "or start it there with `await graft.astart(…)`"
)
_LATE_ERROR_HINT = (
    "the task had returned when an `around_step` manager raised this; "
    "a manager that has rolled back the task's effect can raise `graft.NoEffect`"
)
_DENIED = re.compile(
    "permission(?!error)|EACCES|read-?only|(unable to|cannot|could not) (open|create|write)", re.IGNORECASE
)


class Observation(Protocol):
    """The part of `graft.worker.cache.observed_commands.CommandObservation` that running a command needs."""

    is_tracing: bool

    @property
    def traced_roots(self) -> tuple[str, ...]: ...

    async def receive(self, journal: bytes) -> str: ...


class Watch(Protocol):
    """The part of `graft.worker.files.missing_files.FileWatch` that running a step needs."""

    traced_roots: tuple[str, ...]

    def encode(self) -> bytes: ...

    def receive(self, journal: bytes) -> None: ...

    def conclude(self, outcome: Outcome) -> Outcome: ...


def reducible(fields: Sequence[StateField], data: bytes) -> bytes:
    """Open the tags in an update as far as its reducers read them. Raises StepFailure."""
    if not may_hold_tags(data) or type(update := view(msgspec.json.decode(data), str)) is not dict:
        return data
    for field in fields:
        if field.name in update and field.reduce not in ("replace", "append"):
            try:
                update[field.name] = _operand(field.reduce, update[field.name])
            except ExpressionError as error:
                title = f"`state.{field.name}` cannot be updated with `{field.reduce}`: {error.message}"
                raise StepFailure("output_schema", title, error.hint or "") from None
    return msgspec.json.encode(update)


def _operand(reducer: str, value: Any) -> Any:
    opened = view(value) if reducer == "merge" else escape(exported(value))
    if type(opened) is dict and TAG in opened:
        raise ExpressionError(f"the key `{TAG}` is reserved")
    return opened


class RunningAttempt:
    """An attempt with its log, secrets and cancel scope. The scope's deadline enforces the timeout.

    Invariant: `settle` is called at most once, and never after the worker starts closing.
    """

    def __init__(self, assignment: Assignment, settle: Settle, resources: WorkerResources) -> None:
        self.assignment = assignment
        self.settle = settle
        self.resources = resources
        self.scope = trio.CancelScope()
        self.cancel_requested = False  # distinguishes cancellation from a timeout
        self.is_processed = False  # the server confirmed the request with 303, so it must not be resent
        self.is_failure_permanent = False  # the step's code has declared that a retry cannot fix its error
        self.is_result_unstorable = False  # the step's exception comes from a forwarder's encoding of the result
        self.has_seen_stop = False  # the step's code has found `ctx.is_stopped` to be true
        self.is_fenced = False  # its thread is asked to stop, though the attempt is not cancelled
        # Returns whether its function is running in a thread of this process, which nothing can interrupt.
        self.is_in_thread: Callable[[], bool] | None = None
        # Set once its function has ended undisturbed. It returns the result or raises the failure.
        self.completion: Callable[[], Awaitable[Any]] | None = None
        # If set, `completion` is called when a cancellation or the timeout would otherwise discard those.
        self.keeps_result = assignment.node.effect == "once"
        self.shortage: str | None = None  # the resource shortage that is delaying the start
        self.python_step: PythonStep | None = None  # Python steps only
        self.observation: Observation | None = None  # cached commands only
        self.exception: BaseException | None = None  # what the step's code, or the flow's function, has raised
        self.heartbeat: HeartbeatMonitor | None = None  # steps with `heartbeat` only
        self.heartbeat_value: bytes | None = None  # the JSON that its next attempt gets
        self._has_warned_of_heartbeat = False
        self.state: bytes | None = None  # the JSON state update
        self.adds: bytes | None = None  # the nodes that it adds to its run, as JSON
        self.warning = ""  # the first
        self._pattern_warnings: list[str] = []
        self.site_warnings: dict[str, str] = {}  # in an app: see `warn_about_site`
        self.file_watch: Watch | None = None  # if it lacks files, and must not use them
        self.missing_files = ""  # see `Outcome.missing_files`
        self.may_have_written = False  # its code may have changed any file (`graft.worker.files.written_paths`)
        self.written: set[str] = set()  # the paths that it is known to have changed; threads share it
        self.run_waits: list[None] = []  # one for each of its code's waits for another run; threads share it
        self.footprint: FootprintRecorder | None = None  # unless the attempt records none
        self._files: StepFiles | None = None
        self._hashing: ProgressNote | None = None
        self._emitter: Emitter | None = None
        self._has_discarded_chunks = False
        self._has_committed = False
        self._has_failed_after_effect = False
        is_trial = assignment.is_check and is_function(assignment.node)  # see `graft.engine.driver.trials`
        self._log: StepLog | None = NO_LOG if is_trial else None
        self._seconds_left = math.inf  # while the timeout is paused
        self._pauses = 0
        self._was_beating = False  # before a debugger paused the heartbeat timer
        self._redactor: Redactor | bool | None = False  # False until created
        blobs = resources.blobs if assignment.may_spill else None
        self.payloads = None if blobs is None else AttemptPayloads(blobs, assignment)

    @property
    def log(self) -> StepLog:
        """The step's log. The file is created on the first write."""
        return self._log or self._open_log()

    def _open_log(self) -> StepLog:
        assignment, redactor = self.assignment, self.redactor  # may read files, so stay outside the lock
        with INIT_LOCK:
            if self._log is not None:
                return self._log
            if assignment.forward_log is not None:
                log = StepLog(None, assignment.attempt, redactor, forward=assignment.forward_log)
            else:
                log = self.resources.logs.open_writer(
                    assignment.run_id, assignment.path, assignment.attempt, redactor, is_restart=assignment.is_restart
                )
            self._log = log
            if self.resources.settings.is_shared_host:  # a thread that this step starts may print for other runs
                log.redact_others = self.resources.secrets.redact_all
        for warning in (
            self.resources.secrets.redaction_warnings(assignment.secrets, assignment.base) if assignment.secrets else ()
        ):
            log.note(warning)
        return log

    @property
    def files(self) -> StepFiles:
        """The attempt's input and output files."""
        if self._files is None:
            self._files = StepFiles(self)
        return self._files

    @property
    def claim(self) -> OutputClaim | None:
        """The claim on the attempt's output paths, if any."""
        return None if self._files is None else self._files.claim

    def is_staged(self, path: Path) -> bool:
        """Return whether a path is a private copy of a stored file."""
        return self._files is not None and path in self._files.staged

    async def record_result(self, result: bytes) -> None:
        """See `StepFiles.record_result`."""
        if self._files is not None:
            await self._files.record_result(result)

    async def stage_inputs(self, value: Any, form: Callable[[Path], Any] = str) -> Any:
        """Replace the stored files in `value` with the paths of local copies, converted by `form`."""
        return await self.files.stage_inputs(value, form) if any(map(is_stored, files_in(value))) else value

    @property
    def redactor(self) -> Redactor | None:
        if isinstance(self._redactor, bool):
            assignment = self.assignment
            has_secrets = assignment.secrets or assignment.hidden
            self._redactor = (
                self.resources.secrets.redactor(assignment.secrets, assignment.base, assignment.hidden)
                if has_secrets
                else None
            )
        return self._redactor

    def hide(self, values: set[str]) -> None:
        """Also redact `values`, which derive from secrets, from this attempt's result and errors."""
        assignment = self.assignment
        self._redactor = self.resources.secrets.redactor(
            assignment.secrets, assignment.base, assignment.hidden | values
        )

    def cancel(self) -> None:
        self.cancel_requested = True
        self.scope.cancel()

    def close(self) -> None:
        # Break the reference cycles.
        self.file_watch = None
        self.python_step = self.observation = self.completion = self.footprint = self.is_in_thread = None
        if self._emitter is not None:
            self._emitter.close()
        if self.heartbeat is not None:
            self.heartbeat.close()
        if self._files is not None:
            self._files.close()
        if self._log is None:
            self._log = NO_LOG  # an abandoned thread may still write to it
        else:
            self._log.close()

    # Streams

    def open_stream(self) -> Callable[[Any], None]:
        """Return the function behind `ctx.emit`, which any thread may call."""
        if self._emitter is None and self.assignment.emit is not None:
            self._emitter = Emitter(self.resources.chunk_timer, self.assignment.emit)
        return self._emit

    def _emit(self, chunk: Any) -> None:
        data = encode_json(chunk, "the chunk")
        if self._emitter is not None:
            self._emitter.add(self.redact_result(data), self.redactor)
        elif not self._has_discarded_chunks:
            self._has_discarded_chunks = True
            self.log.note(f"warning: {NO_STREAM}")

    def warn(self, text: str) -> None:
        """Write a warning to the log. If the step succeeds, its first one also appears in the run's summary."""
        self.log.note(WARNING_PREFIX + text)
        self.add_to_summary(text)

    def add_to_summary(self, text: str) -> None:
        """Make a warning that has been logged the step's own, unless it has one."""
        self.warning = self.warning or self.redact(text)[:MAX_WARNING_CHARS]

    def warn_of_pattern(self, text: str) -> None:
        """Warn that a file pattern has missed files. No other warning displaces this from the run's summary."""
        text = WARNING_PREFIX + text.encode(errors="replace").decode()
        self.log.note(text)
        self._pattern_warnings.append(self.redact(text))

    def warn_about_site(self, site: str, text: str) -> None:
        """Warn about a line of code. Every run may do so, but an app's own log gets one warning for each `site`."""
        if self.assignment.app is None:
            self.warn(text)
        else:
            self.log.note(WARNING_PREFIX + text)
            self.site_warnings[site] = self.redact(text)[:MAX_WARNING_CHARS]

    # Timeout

    def suspend_timeout(self) -> None:
        """Disable the timeout until `start_timeout` is called."""
        self.scope.deadline = math.inf

    def start_timeout(self) -> None:
        if (limit := self.assignment.node.timeout_ms) is not None:
            self.scope.deadline = trio.current_time() + limit / 1000
            self._report_timer("timeout")

    def _report_timer(self, timer: Timer) -> None:
        if self.assignment.on_timer is not None:
            self.assignment.on_timer(timer)

    def set_waiting(self, is_waiting: bool) -> None:
        """Pause the timeout while Graft prepares the step's files, or resume it. Pauses nest."""
        self._pauses += 1 if is_waiting else -1
        is_outermost = self._pauses == (1 if is_waiting else 0)
        if not is_outermost:
            return
        if is_waiting:
            self._seconds_left = self.scope.deadline - trio.current_time()
            self.suspend_timeout()
            if self.heartbeat is not None:
                self.heartbeat.pause()
        else:
            self.scope.deadline = trio.current_time() + self._seconds_left
        if self.assignment.on_waiting is not None:
            self.assignment.on_waiting(is_waiting)

    def set_debugging(self, is_debugging: bool) -> None:
        """Pause the timeout and the heartbeat timer while a debugger prompts, or resume them."""
        if is_debugging and not self._pauses:
            self._was_beating = self.heartbeat is not None and self.heartbeat.is_running
        self.set_waiting(is_debugging)
        if not self._pauses and self._was_beating:
            self.mark_started()

    def timeout_clock(self) -> Callable[[], float]:
        """Return a thread-safe function that returns the seconds until the timeout."""
        scope, clock = self.scope, trio.lowlevel.current_clock()
        return lambda: max(0.0, scope.deadline - clock.current_time())

    # Heartbeats

    def monitor_heartbeats(self, on_progress: Callable[[ProgressNote], None] | None) -> None:
        """Cancel the attempt if it misses a heartbeat, and report its progress."""
        limit = self.assignment.node.heartbeat_ms
        if limit is not None:
            report = None if on_progress is None else lambda progress: on_progress(self._redact_progress(progress))
            self.heartbeat = HeartbeatMonitor(limit / 1000, self.resources.background, report)
            self.heartbeat.watch(self.scope.cancel)

    def mark_started(self) -> None:
        """Record that the step's own code is starting."""
        if self.heartbeat is not None:
            self.heartbeat.start()
            self._report_timer("heartbeat")

    def beat(self, text: str = "") -> None:
        """Record a heartbeat, if the node has `heartbeat`. Thread-safe."""
        if self.heartbeat is not None:
            self.heartbeat.beat(text)
            if self._pauses:  # a late heartbeat must not restart the timer
                self.heartbeat.pause()
            elif not self.heartbeat.is_missed:
                self._report_timer("heartbeat")

    def keep_heartbeat(self, progress: object) -> None:
        """Keep the value of a heartbeat for the next attempt. Thread-safe.

        A value that cannot be kept is not an error, since it may be meant only for display. It is never truncated or
        redacted either, because the next attempt would resume from the wrong position.
        """
        if self.assignment.node.heartbeat_ms is None:
            return
        try:
            self.heartbeat_value = self._encode_heartbeat(progress)
        except UsageError as error:
            if not self._has_warned_of_heartbeat:
                self._has_warned_of_heartbeat = True
                self.log.note(f"{WARNING_PREFIX}{error.message}, so a retry gets an earlier value or None")

    def _encode_heartbeat(self, progress: object) -> bytes:
        """Return the JSON of a heartbeat's value. Raises UsageError."""
        subject = "the value of a heartbeat"
        data = encode_json(progress, subject)
        if len(data) > MAX_VALUE_BYTES:
            raise UsageError(f"{subject} has {len(data)} bytes, and the limit is {MAX_VALUE_BYTES}")
        if self.redact_result(data) != data:
            raise UsageError(f"{subject} contains a secret")
        return data

    def last_heartbeat(self) -> Any:
        """Return the value that an earlier attempt has left, or None."""
        if self.assignment.node.heartbeat_ms is None and not self._has_warned_of_heartbeat:
            self._has_warned_of_heartbeat = True
            self.warn('`ctx.last_heartbeat` is always None without the step option `heartbeat`: set `heartbeat="1m"`')
        data = self.assignment.last_heartbeat
        return None if data is None else msgspec.json.decode(data)

    @property
    def progress(self) -> ProgressNote | None:
        """The latest reported progress, redacted."""
        latest = (self.heartbeat and self.heartbeat.progress) or self._hashing
        return latest and self._redact_progress(latest)

    def report_hashing(self, text: str) -> None:
        """Show the progress of a long read of a file. Thread-safe."""
        text = text.encode(errors="replace").decode()
        if self._hashing is None:  # A worker host reports only heartbeats, but it forwards the log.
            self.log.note(text)
        self._hashing = ProgressNote(text, wall_ms())

    def _redact_progress(self, progress: ProgressNote) -> ProgressNote:
        return ProgressNote(self.redact(progress.text)[:MAX_TEXT], progress.at, self.heartbeat_value)

    def evaluate(self, tree: Tree) -> Any:
        """Evaluate an input. Raises StepFailure of type `expression`."""
        if tree == EMPTY_TABLE:
            return {}
        strictness = input_strictness(self.assignment, tree)
        try:
            program = self.assignment.programs[tree]
            source = self.assignment.lookup
            if not program.variables:
                value = program(source, strictness=strictness)
            elif self.payloads is None:
                value = program(selecting(reads_of(tree), self._stored_variable, source), strictness=strictness)
            else:
                loader = InputLoader(self.payloads.read, owner=self.assignment.programs)
                value = loader.evaluate(program, self._stored_variable, source=source, strictness=strictness)
            check_text_input(self.assignment, tree, value)
            return value if self.assignment.node.kind == "python" else exported(value)
        except ExpressionError as error:
            raise StepFailure("expression", error.message, error.hint or "") from None

    def lookup(self, name: str) -> Any:
        """Return the value of a variable. Unlike `assignment.lookup`, this loads spilled values."""
        value = self._stored_variable(name)
        return value if self.payloads is None else InputLoader(self.payloads.read).load(value)

    def _stored_variable(self, name: str) -> Any:
        if not (self.assignment.secrets and name.startswith(SECRET_NAME_PREFIX)):
            return self.assignment.lookup(name)
        secret = self.assignment.secrets.get(name.removeprefix(SECRET_NAME_PREFIX))
        if secret is None:
            raise StepFailure(
                "expression", f"the secret {name.removeprefix(SECRET_NAME_PREFIX)} is not declared in [secrets]"
            )
        return self.resources.secrets.resolve(secret, self.assignment.base)

    def update_state(self, update: Any) -> None:
        """Validate and record a state update. Raises StepFailure of type `output_schema` or `too_large`."""
        try:
            data = self.mask_value(encode_result(update, None, MAX_STATE_BYTES), "the state update")
        except StepFailure as failure:
            title = failure.title.replace("the result", "the state update")
            raise UnstorableResult(failure.type, title, failure.detail) from None
        data = reducible(self.assignment.state, data)
        if problems := validate_update(self.assignment.state, msgspec.json.decode(data)):
            raise StepFailure("output_schema", problems[0], "\n".join(problems[1:]))
        self.state = None if data == b"{}" else data

    def note_run_wait(self, is_waiting: bool) -> None:
        """Note that the step's code starts or stops waiting for another run. Any thread may call this."""
        if is_waiting:
            self.run_waits.append(None)
        elif self.run_waits:
            self.run_waits.pop()
        if self.assignment.on_run_wait is not None:
            self.assignment.on_run_wait(is_waiting)

    def record_commit(self) -> None:
        """Record that a transaction of the step has committed, so that even a failure needs its undo. Thread-safe."""
        self._has_committed = True

    def record_late_error(self) -> None:
        """Record that an `around_step` manager has raised after the function had returned. Thread-safe."""
        # Any other step may be repeated, as it must be if the manager has failed to commit its work.
        self._has_failed_after_effect = self.assignment.node.effect == "once"

    # Outcomes

    def failed(self, failure: StepFailure) -> Outcome:
        """Return the outcome for a failure, with the facts from which the engine decides on a retry or an undo."""
        if self.is_processed:
            title = f"the request was processed (303 See Other), but its result is unusable: {failure}"
            detail = f'{failure.detail}\n`output = "none"` does not fetch the result'.lstrip()
            failure = StepFailure(UNUSABLE_RESULT, title, detail)
        if isinstance(failure, AttemptLost):
            return Outcome("lost", error=self.record(failure), lacks=failure.missing_blob)
        if self._has_failed_after_effect:
            failure.detail = f"{failure.detail}\n{_LATE_ERROR_HINT}".lstrip("\n")
        elif isinstance(failure, StepSkipped):
            status: OutcomeStatus = "deferred" if isinstance(failure, StepDeferred) else "skipped"
            return Outcome(status, error=self.record(failure))

        workspace = self.assignment.workspace
        text = f"{failure.title} {failure.detail} {failure.cause}" if workspace.is_read_only else ""
        if workspace.is_read_only and isinstance(failure.exception, StoreReadOnly):
            # A writable directory would be no cure, since a store in it is deleted with the run's copy of the code.
            failure.detail = f"{failure.detail}\n{NESTED_STORE_HINT}".lstrip("\n")
        elif _DENIED.search(text) and workspace.read_only_hint not in text:
            failure.detail = f"{failure.detail}\n{workspace.read_only_hint}".lstrip("\n")

        # A retry would repeat the step's work only to fail in the same way, unless its policy names this error.
        node = self.assignment.node
        is_unstorable = isinstance(failure, UnstorableResult) or (
            self.is_result_unstorable and not retries_by_name(node, "output_schema")
        )
        is_futile = is_unstorable or (self.is_failure_permanent and node.retry is not None)
        is_permanent = is_futile and not retries_by_name(node, failure.type)
        if is_permanent and is_unstorable:
            self._explain_missing_retry(failure)
        exception = self._stored_exception(failure)
        return Outcome(
            "failed",
            exception,
            self.record(failure),
            failure.retry_after_ms,
            is_permanent=is_permanent,
            is_in_doubt=self._has_failed_after_effect or self._is_in_doubt(failure),
            had_no_effect=not self._has_failed_after_effect and self._had_no_effect(failure),
            has_committed=self._has_committed,
        )

    def _explain_missing_retry(self, failure: StepFailure) -> None:
        """Add a hint to an error that the step's policy matches, but does not retry without naming it."""
        from graft.engine.retries import is_retryable  # Worker hosts start faster without the engine.

        retry = self.assignment.node.retry
        if retry is None or not is_retryable(retry, self.record(failure)):
            return
        patterns = ", ".join(f'"{pattern}"' for pattern in (*retry.on, failure.type))
        hint = f"a retry would repeat the step's work; to retry this error anyway, give its `retry` `on = [{patterns}]`"
        failure.detail = f"{failure.detail}\n{hint}".lstrip("\n")

    def _is_in_doubt(self, failure: StepFailure) -> bool:
        """Return whether a task has lost a response, if its effect matters."""
        from graft.worker.python.lost_responses import CLOUDFLARE_ERRORS, has_tracked_effect, leaves_in_doubt

        if failure.exception is None:
            return failure.type in CLOUDFLARE_ERRORS and has_tracked_effect(self.assignment.node)
        return leaves_in_doubt(self.assignment.node, failure.exception)

    def _had_no_effect(self, failure: StepFailure) -> bool:
        """Return whether the exception of a `once` task rules out its effect."""
        if failure.exception is None or self.assignment.node.effect != "once":
            return False
        from graft.worker.python.lost_responses import rules_out_effect

        return rules_out_effect(failure.group or failure.exception)

    def _stored_exception(self, failure: StepFailure) -> bytes | None:
        """Return the exception of a task in the form in which its async flow raises it again."""
        if failure.exception is None or getattr(self.assignment.node.action, "role", "task") == "task":
            return None
        from graft.async_flows.exceptions import store_exception
        from graft.async_flows.values.task_frames import Location, locations_of

        def locate(error: BaseException) -> list[Location]:
            return [] if self.assignment.app is None else locations_of(user_traceback(error))

        return store_exception(failure.group or failure.exception, self.redact_result, self.warn, locate)

    def with_artifacts(self, outcome: Outcome) -> Outcome:
        """Add the attempt's artifacts, and its warnings or a note on ignored files, to `outcome`."""
        if self.warning and outcome.status == "succeeded" and not outcome.source:
            outcome = replace(outcome, source=WARNING_PREFIX + self.warning)
        if self._files is not None and self._files.ignored and outcome.status == "succeeded" and not outcome.source:
            outcome = replace(outcome, source=f"leftover files ignored: {self._files.ignored} (see the log)")
        if self._pattern_warnings and outcome.status == "succeeded":
            source = "; ".join(filter(None, [outcome.source, *self._pattern_warnings]))
            outcome = replace(outcome, source=source[:MAX_SOURCE_CHARS])
        if not is_function(self.assignment.node) and (scratch_id := scratch_to_report(self.assignment.workspace)):
            outcome = replace(outcome, scratch_id=scratch_id)
        if self.missing_files:
            outcome = replace(outcome, missing_files=self.missing_files)
        if self._has_committed and outcome.status == "succeeded":
            outcome = replace(outcome, has_committed=True)
        artifacts = None if self._files is None else self._files.artifacts
        return outcome if artifacts is None else replace(outcome, artifacts=artifacts)

    def note_partial_result(self, value: object) -> None:
        """Log what a `once` function has returned after it noticed that it was stopped, to help resolve it."""
        if self.assignment.node.effect == "once":
            with suppress(Exception):  # Its `__repr__` may be faulty.
                self.log.note(f"the function returned after it was stopped, so this may be incomplete: {value!r}")

    def stopped(self, failure: StepFailure | None = None) -> Outcome:
        """Return the outcome after a cancellation or timeout. `failure` is any error raised while stopping."""
        # The scope does not know why it was cancelled. A request takes precedence over a timer that also expired.
        if self.cancel_requested:
            return Outcome("cancelled", error=self.record(failure) if failure else None)
        if self.shortage is not None:  # the step never started
            return self.failed(AttemptLost("shortage", self.shortage))
        cause = (self.record(failure),) if failure else ()
        if self.heartbeat is not None and self.heartbeat.is_missed:
            timeout = StepFailure("heartbeat", *self.heartbeat.describe_timeout(), cause=cause, is_trusted=True)
        else:
            limit = render_seconds(self.assignment.node.timeout_ms or 0)
            timeout = StepFailure("timeout", TIMED_OUT + limit, cause=cause, is_trusted=True)
        return self.failed(timeout) if self.is_processed else Outcome("timed_out", error=self.record(timeout))

    def record(self, failure: StepFailure) -> ErrorRecord:
        return ErrorRecord(
            type=failure.type,
            title=shorten(failure.title if failure.is_trusted else self.redact(failure.title), TITLE_CHARS),
            detail=shorten(self.redactor.excerpt(failure.detail) if self.redactor else failure.detail, DETAIL_CHARS),
            node=self.assignment.path,
            attempt=self.assignment.attempt,
            cause=failure.cause,
            classes=failure.classes or msgspec.UNSET,
            members=failure.members or msgspec.UNSET,
        )

    def cause(self, type: str, title: str, detail: str = "", cause: tuple[ErrorRecord, ...] = ()) -> ErrorRecord:
        """Build a redacted record for the `cause` of a failure."""
        return self.record(StepFailure(type, title, detail, cause=cause))

    def redact(self, text: str) -> str:
        """Redact secrets from a one-line message."""
        return self.redactor.message(text) if self.redactor else text

    def mask_value(self, data: bytes, subject: str) -> bytes:
        """Redact JSON that is always read. Raises StepFailure if that changes it."""
        redacted = self.redact_result(data)
        if redacted != data:
            self._accept_mask(subject, is_read=True)
        return redacted

    def check_redaction(self, data: bytes, redacted: bytes) -> None:
        """Raise StepFailure if redaction has changed a part of the result that is read."""
        is_read = is_change_read(data, redacted, self.assignment.dataflow.read_paths)
        self._accept_mask("the result", is_read=is_read)

    def _accept_mask(self, subject: str, *, is_read: bool) -> None:
        title = f"{subject} contains a secret, which cannot be stored"
        self._accept_change(UnstorableResult("output_schema", title, SECRET_HINT), f"{subject} {MASKED}", is_read)

    def decode_text(self, data: bytes, subject: str, charset: str = "utf-8", *, is_declared: bool) -> str:
        """Decode a result without its BOM. Invalid bytes raise StepFailure if it `is_declared` or read."""
        try:
            return decode_strictly(data, subject, charset)
        except UnstorableResult as failure:
            is_read = is_declared or bool(self.assignment.dataflow.read_paths)
            self._accept_change(failure, f"{failure.title}; invalid bytes were replaced with U+FFFD", is_read)
        return data.decode(charset, "replace").removeprefix(BOM)

    def may_reuse(self, result: bytes) -> bool:
        """Return False for a cached result that may have been altered when nothing read it, and is read now."""
        if not self.assignment.dataflow.read_paths:
            return True
        return not (ALTERED_TEXT.search(result) or (MASK_TEXT.encode() in result and self.redactor))

    def _accept_change(self, failure: StepFailure, note: str, is_read: bool) -> None:
        """Report that a value is stored with a change, or raise `failure` if something would compute with that."""
        if is_read and self.assignment.dataflow.strictness != "lenient":
            raise failure from None
        self.log.flush()
        # Graft cannot see whether Python code uses the result of an awaited step, or of a run.
        if is_read or self.assignment.is_awaited or is_function(self.assignment.node):
            self.warn(note)
        else:
            self.log.note(note)

    def redact_result(self, data: bytes) -> bytes:
        """Redact secrets from a JSON result. Raises StepFailure of type `output_schema`."""
        if not self.redactor:
            return data
        try:
            return self.redactor.json(data)
        except RecursionError:
            raise UnstorableResult("output_schema", "the result is nested too deeply", is_trusted=True) from None
