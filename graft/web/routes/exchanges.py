"""Routes that list a run's requests and the runs that it has started, and describe the messages that it takes."""

from __future__ import annotations

from typing import Annotated

from attrs import frozen
from msgspec import Meta

from graft.api.inspection import RequestQuery, RequestView, StartedQuery
from graft.api.params import ParamView, param_view
from graft.api.protocol import RunReader
from graft.plan.calls import MAX_REQUEST_ID
from graft.plan.params import Param
from graft.plan.types import Type, head, render_type
from graft.statuses import REQUEST_PREFIX
from graft.use_cases.operations.messages import read_message_types
from graft.web.records import Cursor, Limit, RunRow, decode_cursor, encode_cursor, run_row
from graft.web.routing import Route

RequestId = Annotated[str, Meta(max_length=MAX_REQUEST_ID, description="List only this request, however large.")]
_Number = Annotated[int, Meta(ge=0, le=1 << 62)]


@frozen
class RequestList:
    """A page of requests. `has_expired` is true if those from before a restart of the flow may have expired."""

    items: tuple[RequestView, ...]
    next_cursor: str | None
    has_expired: bool


@frozen
class StartedRunList:
    """A page of runs. If `has_restarted`, the finished runs from before the starter's last restart are missing."""

    items: list[RunRow]
    next_cursor: str | None
    has_restarted: bool


@frozen
class RequestForm:
    """A name under which a run takes requests or signals.

    Attributes:
        is_awaited: True if the run is waiting for one now. Otherwise a message is buffered.
        type: The type of its data, such as `list[int]`.
        fields: The fields of the data, if that is a record with known fields.
        value: The data as a single field, if it is not such a record.
    """

    name: str
    is_awaited: bool
    type: str
    fields: list[ParamView]
    value: ParamView | None


@frozen
class RequestForms:
    """The requests or the signals that a run waits for, followed by those of its other recent or pending steps."""

    items: list[RequestForm]


async def list_requests(
    reader: RunReader, run_id: str, id: RequestId = "", limit: Limit = 50, cursor: Cursor = ""
) -> RequestList:
    """List the requests that a run has accepted, with their statuses, latest first."""
    below = decode_cursor(cursor, tuple[_Number, _Number, _Number, _Number]) or ()
    page = await reader.inspect(RequestQuery(run_id, id, below, limit))
    return RequestList(page.requests, encode_cursor(page.next or None), page.has_expired)


async def list_started_runs(reader: RunReader, run_id: str, limit: Limit = 50, cursor: Cursor = "") -> StartedRunList:
    """List the runs that a run's flow has started, latest first."""
    page = await reader.inspect(StartedQuery(run_id, decode_cursor(cursor, _Number) or 0, limit))
    return StartedRunList([run_row(run) for run in page.runs], encode_cursor(page.next), page.has_restarted)


async def list_request_forms(reader: RunReader, run_id: str) -> RequestForms:
    """Describe the requests that a run takes, and the type of their data."""
    return await _read_forms(reader, run_id, of_requests=True)


async def list_signal_forms(reader: RunReader, run_id: str) -> RequestForms:
    """Describe the signals that a run takes, and the type of their data."""
    return await _read_forms(reader, run_id, of_requests=False)


async def _read_forms(reader: RunReader, run_id: str, *, of_requests: bool) -> RequestForms:
    forms = [
        _form(signal.removeprefix(REQUEST_PREFIX), expected.type, expected.is_awaited)
        for signal, expected in (await read_message_types(reader, run_id)).items()
        if signal.startswith(REQUEST_PREFIX) == of_requests
    ]
    return RequestForms(sorted(forms, key=lambda form: (not form.is_awaited, form.name)))


def _form(name: str, data_type: Type, is_awaited: bool) -> RequestForm:
    members = data_type[1] if head(data_type) == "record" and not isinstance(data_type, str) else ()
    fields = [_field(*member) for member in members]
    value = None if fields else _field("Data", data_type)
    return RequestForm(name, is_awaited, render_type(data_type), fields, value)


def _field(name: str, field_type: Type) -> ParamView:
    is_optional = head(field_type) in ("optional", "any", "none")
    return param_view(Param(name, field_type, "null" if is_optional else None))


ROUTES = (
    Route("GET", "/runs/{run_id}/requests", list_requests, "Workflows/Inspect"),
    Route("GET", "/runs/{run_id}/request-forms", list_request_forms, "Workflows/Inspect"),
    Route("GET", "/runs/{run_id}/signal-forms", list_signal_forms, "Workflows/Inspect"),
    Route("GET", "/runs/{run_id}/started", list_started_runs, "Workflows/Inspect"),
)
