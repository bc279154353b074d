"""Decoding of request parameters and bodies. Types are strict, and unknown names are errors."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import Any

import attrs
import msgspec
from starlette.requests import Request

from graft.api.validation import read_json
from graft.errors import InvalidParams, UsageError
from graft.namespaces import DEFAULT_NAMESPACE, validate_namespace
from graft.web.problems import HttpError, not_found
from graft.web.routing import JSON, NAMESPACE_PARAMETER, PUBLIC, Parameter, Route

MAX_INTEGER = 1 << 62  # of a parameter, so that it fits in a storage key and a protobuf field
# How msgspec ends the message for an invalid value, and words that for a missing field.
_LOCATED = re.compile(
    r"(?:Object missing required field `(?P<missing>\w+)`|(?P<problem>.*?))(?: - at `\$\.?(?P<at>.*)`)?"
)


def decode_parameters(route: Route, request: Request) -> dict[str, Any]:
    """Return the path and query arguments of the route's handler. Raises UsageError."""
    if route.rule != PUBLIC:  # identity providers and webhook senders add their own parameters
        expected = [parameter.name for parameter in route.parameters if parameter.location == "query"]
        _check_names(request.query_params, [*expected, NAMESPACE_PARAMETER.name], "query parameter")
    arguments = {}
    for parameter in route.parameters:
        name = parameter.name
        texts = [request.path_params[name]] if parameter.location == "path" else request.query_params.getlist(name)
        if texts:
            arguments[name] = _decode_parameter(parameter, texts)
        elif parameter.is_required:
            raise UsageError(f"the query parameter `{name}` is required", fields={name: "a value is required"})
    if route.filters:
        given = {field.name: arguments.pop(field.name, field.default) for field in route.filters}
        arguments["filters"] = route.hints["filters"](**given)
    return arguments


def decode_namespace(route: Route, request: Request, only: str | None) -> str:
    """Return the request's namespace. `only` is the single one that the backend serves, if any."""
    texts = request.query_params.getlist(NAMESPACE_PARAMETER.name) if route.accepts_namespace else []
    if not texts:
        return only or DEFAULT_NAMESPACE
    namespace = validate_namespace(_decode_parameter(NAMESPACE_PARAMETER, texts))
    if only not in (None, namespace):
        raise not_found(f"this server has only the namespace {only}", hint=f"run `graft ui --namespace {namespace}`")
    return namespace


def _decode_parameter(parameter: Parameter, texts: list[str]) -> Any:
    subject = f"the {parameter.location} parameter `{parameter.name}`"
    is_repeatable = parameter.is_repeatable
    if len(texts) > 1 and not is_repeatable:
        raise UsageError(f"{subject} is given more than once", fields={parameter.name: "it is given more than once"})
    try:
        value = msgspec.convert(texts if is_repeatable else texts[0], parameter.type, strict=False)
    except msgspec.ValidationError as error:
        raise UsageError(f"{subject} is invalid: {error}", fields={parameter.name: str(error)}) from None
    if isinstance(value, int) and abs(value) > MAX_INTEGER:
        raise UsageError(f"{subject} is out of range", fields={parameter.name: "it is out of range"})
    return value


async def read_body(request: Request, max_bytes: int, *, cut: bool = False) -> bytes:
    """Read the body, and raise HttpError as soon as it exceeds `max_bytes`. With `cut`, return that much instead."""
    body = bytearray()
    while True:
        message = await request.receive()
        if message["type"] != "http.request":
            raise UsageError("the client disconnected before the request was complete")
        body += message.get("body", b"")
        if len(body) > max_bytes:
            if cut:
                return bytes(body)
            raise HttpError(413, "too_large", f"the request body exceeds the limit of {max_bytes} bytes")
        if not message.get("more_body"):
            return bytes(body)


def decode_body(data: bytes, content_type: str, record: Any) -> Any:
    """Decode a JSON body as `record`. An empty body is an empty object."""
    if record is bytes:
        return data
    if data and content_type.partition(";")[0].strip().lower() != JSON:
        hint = f"send the header `Content-Type: {JSON}`"
        raise HttpError(415, "unsupported_media_type", "the request body must be JSON", hint=hint)
    try:
        raw = read_json(data or b"{}", "the request body", wrappers=2)
        body = msgspec.convert(raw, record)
    except InvalidParams as error:
        raise UsageError(error.message) from None
    except msgspec.ValidationError as error:
        raise UsageError(f"the request body is invalid: {error}", fields=_invalid_field(str(error))) from None
    _check_fields(raw, body)
    return body


def _invalid_field(message: str) -> dict[str, str]:
    """Return the field that a message of msgspec is about, such as `start.flow`, with its problem."""
    match = _LOCATED.fullmatch(message)
    name = ".".join(filter(None, (match["at"], match["missing"]))) if match else ""
    return {name: match["problem"] or "a value is required"} if match and name else {}


def _check_fields(raw: Any, decoded: Any, prefix: str = "") -> None:
    """Reject unknown fields, which msgspec ignores in attrs classes."""
    if attrs.has(type(decoded)):
        _check_names(raw, attrs.fields_dict(type(decoded)), "field", prefix)
        for name, value in raw.items():
            _check_fields(value, getattr(decoded, name), f"{prefix}{name}.")


def _check_names(names: Iterable[str], expected: Collection[str], noun: str, prefix: str = "") -> None:
    for name in names:
        if name not in expected:
            hint = f"expected one of: {', '.join(expected)}" if expected else None
            fields = {prefix + name[:80]: f"there is no such {noun}"}
            raise UsageError(f"unknown {noun} `{name[:80]}`", hint=hint, fields=fields)
