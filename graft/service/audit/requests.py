"""Auditing of the requests that change something. The method table selects them, for both gRPC and HTTP.

A request is recorded before it is carried out and again with its outcome, so that losing the member in between leaves
evidence. It is rejected if the first record cannot be replicated. Starts are too frequent for that, so their record
travels in the command that creates the run.

Records name objects. They omit values and error messages, which may quote values.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncGenerator, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import cache, partial
from typing import Any, Final, Self

import msgspec
from attrs import evolve

from graft.engine.driver.host import Host
from graft.errors import Denied, GraftError, NoQuorum, Rejected
from graft.namespaces import unqualified
from graft.observability.audit import CALLED, DENIED, FAILED, REQUESTED, SUCCEEDED, UNKNOWN, AuditRecord
from graft.service.audit.context import START_RECORDER, StartRecord
from graft.service.audit.trail import MAX_FIELD_BYTES, AuditTrail
from graft.transport.calls import Caller
from graft.transport.methods import METHODS
from graft.transport.statuses import decode_error

# These reads reveal secret params, or run code that gets them.
_SENSITIVE_READS: Final = ("Cluster/Backup", "Workflows/CheckRun", "Workflows/ReadTrial")
AUDITED: Final = frozenset({*_SENSITIVE_READS, *(name for name, method in METHODS.items() if method.mutates)})
STARTS: Final = frozenset({"Workflows/Start", "Workflows/StartMany"})
# These last as long as their caller, so their handler records only the first request, with its argument `audit`.
SESSIONS: Final = frozenset({"Workflows/Attach"})
# These must work without a quorum: one is local, and a repeated join may be what restores it.
WITHOUT_QUORUM: Final = frozenset({"Cluster/TakeSnapshot", "Cluster/Join"})
MAX_TARGETS: Final = 1000

# The fields of requests and responses that are recorded.
TARGETS: Final = (
    "run_id",
    "run_ids",
    "name",
    "schedule",
    "schedules",
    "member",
    "target",
    "ids",
    "node",
    "bundle",
    "queue",
)
DETAILS: Final = (
    "act",
    "alias",
    "app",
    "path",
    "answer",
    "role",
    "roles",
    "version",
    "percent",
    "undo",
    "regions",
    "allow_missing_files",
    "resume",
)
# The other fields here decide how those are recorded.
_RELEVANT: Final = frozenset({*TARGETS, *DETAILS, "aliased_id", "coalesce", "error", "plan"})


class AuditedRequest:
    """An async context manager that records a request. `record` describes its caller and method.

    For `operation`, see `graft.service.audit.chains.chain_of`.
    """

    def __init__(self, trail: AuditTrail, record: AuditRecord, operation: str = "") -> None:
        self._trail = trail
        self._record = record
        self._operation = operation
        self._targets: dict[str, None] = {}
        self._details: dict[str, str] = {}
        self._start: AuditRecord | None = None  # the record that went into a command
        self._is_start = record.method in STARTS
        self.error: BaseException | None = None  # one that is reported in the response
        self.failed_targets: Sequence[str] = ()  # of a bulk request

    def describe(self, fields: Mapping[str, Any]) -> None:
        """Add the fields of the request or the response that identify what it affects."""
        if fields.get("alias") or fields.get("coalesce") or "aliased_id" in fields:
            # The id in a start with an alias or a `coalesce` key is only for a run that it may create.
            fields = {**fields, "run_id": fields.get("aliased_id")}
        run_id = fields.get("run_id")
        if self._start is not None and run_id and unqualified(run_id) != self._start.target:
            self._start = None  # The alias named an existing run, so no command has stored the record.
        for name, value in fields.items():
            if (name in TARGETS or name in DETAILS) and value:
                values = [value] if isinstance(value, (str, int)) else value[:MAX_TARGETS]
                items = [str(item) for item in values if isinstance(item, (str, int))]  # encoded objects hold params
                if name in TARGETS:
                    self._targets |= dict.fromkeys(item[:MAX_FIELD_BYTES] for item in items)
                else:
                    self._details[name] = f"{name}={','.join(items)}"[:MAX_FIELD_BYTES]

    async def __aenter__(self) -> Self:
        if self._is_start:  # no checkpoint, since the starts of a stream must stay in order
            self._token = START_RECORDER.set(self._record_start)
        else:
            self._record = evolve(self._record, request=secrets.token_hex(8))
            try:
                await self._record_request()
            except BaseException as error:
                self._record_error(FAILED, error)  # not in doubt, since it was never carried out
                raise
        return self

    async def _record_request(self) -> None:
        records = list(self._records(REQUESTED, self._targets))
        if self._record.method in WITHOUT_QUORUM:
            self._trail(records[0])
            await self._trail.flush()
        else:
            await self._trail.commit(records, self._operation)

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if self._is_start:
            START_RECORDER.reset(self._token)
        error = error or self.error
        if isinstance(error, Rejected) and error.reason == "unknown_plan":
            return  # part of the protocol: the client repeats the start with its plan
        if error:
            self._record_error(outcome_of(error), error)
        elif self._start is not None:
            self._trail.local(self._start)
        else:
            self._record_completion()

    def _record_error(self, outcome: str, error: BaseException) -> None:
        self._details["error"] = f"error={error_type(error)}"
        for record in self._records(outcome, self._targets):
            self._trail(record, self._operation)

    def _record_completion(self) -> None:
        failed = self.failed_targets
        succeeded = [target for target in self._targets if target not in failed]
        for outcome, targets in ((SUCCEEDED, succeeded), (FAILED, failed)):
            if targets or (outcome == SUCCEEDED and not failed):
                for record in self._records(outcome, targets):
                    self._trail(record, self._operation)

    def _record_start(self, run_id: str, host: Host) -> StartRecord:
        self._start = evolve(self._record, outcome=SUCCEEDED, target=unqualified(run_id))
        return self._trail.prepare_start(self._start, host)

    def _records(self, outcome: str, targets: Iterable[str]) -> Iterator[AuditRecord]:
        """Yield as many records as it takes to list the targets."""
        text = " ".join((self._record.text, *self._details.values()))
        return (evolve(self._record, text=text, outcome=outcome, target=line) for line in _wrap(targets))


def _wrap(targets: Iterable[str]) -> Iterator[str]:
    line = ""
    for target in targets:
        if line and len((line + target).encode(errors="replace")) >= MAX_FIELD_BYTES:
            yield line
            line = ""
        line = f"{line} {target}" if line else target
    yield line


def error_type(error: BaseException) -> str:
    """Return how a record names an error."""
    return error.reason if isinstance(error, Rejected) else type(error).__name__


def outcome_of(error: BaseException) -> str:
    """Return the outcome of a request that raised `error`."""
    if isinstance(error, Denied):
        return DENIED
    is_in_doubt = isinstance(error, NoQuorum) or (isinstance(error, Rejected) and error.reason in ("stopping", "lost"))
    return FAILED if isinstance(error, GraftError) and not is_in_doubt else UNKNOWN


def with_audit(service: str, handlers: Mapping[str, Any], trail: AuditTrail) -> dict[str, Any]:
    """Wrap those of a service's gRPC handlers whose methods are audited."""
    wrapped = dict(handlers)
    for name, handler in handlers.items():
        if (method := f"{service}/{name}") in SESSIONS:
            wrapped[name] = partial(handler, audit=partial(_audit_call, trail, method))
        elif method in AUDITED:
            is_stream = METHODS[method].server_streaming and not METHODS[method].is_concurrent
            wrapped[name] = partial(_stream if is_stream else _call, trail, method, handler)
    return wrapped


async def _call(trail: AuditTrail, method: str, handler: Any, request: Any, caller: Caller) -> Any:
    async with _audit_call(trail, method, request, caller) as audited:
        reply = await handler(request, caller)
        audited.describe(fields := _fields(reply))
        if METHODS[method].is_concurrent and "error" in fields:
            audited.error = decode_error(fields["error"])
        return reply


async def _stream(trail: AuditTrail, method: str, handler: Any, request: Any, caller: Caller) -> AsyncGenerator[Any]:
    async with _audit_call(trail, method, request, caller) as audited, aclosing(handler(request, caller)) as replies:
        async for reply in replies:
            audited.describe(_fields(reply))
            yield reply  # noqa: ASYNC119 - the transport closes it


def _audit_call(trail: AuditTrail, method: str, request: Any, caller: Caller) -> AuditedRequest:
    spec, roles = METHODS[method], tuple(sorted(caller.roles))
    namespace = caller.namespace if spec.service == "Workflows" else ""
    text = "Start" if method in STARTS else spec.name
    record = AuditRecord(CALLED, text, caller.address, caller.display_name, roles, method, namespace=namespace)
    audited = AuditedRequest(trail, record, request.act if method == "Workflows/Act" else "")
    if spec.is_concurrent or not spec.client_streaming or method in SESSIONS:
        audited.describe(fields := _fields(request))
        if "plan" in fields and "run_id" not in fields:
            with suppress(ValueError, RecursionError):  # the handler reports an invalid plan
                audited.describe({"name": _decode_plan(fields["plan"]).plan.name})
    return audited


def _fields(message: Any) -> dict[str, Any]:
    """Return the fields of a message that matter to its record and do not have their defaults."""
    return {name: value for name in _relevant_names(message.DESCRIPTOR) if (value := getattr(message, name))}


@cache
def _relevant_names(descriptor: Any) -> tuple[str, ...]:
    return tuple(field.name for _, field in sorted(descriptor.fields_by_number.items()) if field.name in _RELEVANT)


class _PlanHead(msgspec.Struct):
    name: str


class _EncodedPlan(msgspec.Struct):
    plan: _PlanHead


_decode_plan = msgspec.json.Decoder(_EncodedPlan).decode
