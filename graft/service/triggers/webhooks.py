"""Authentication, decoding and identification of webhook deliveries, on the member that receives them."""

from __future__ import annotations

import base64
import codecs
import hmac
import os
import zlib
from collections.abc import Mapping
from contextlib import suppress
from email.message import Message
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl

import trio
from attrs import Factory, frozen

from graft.api.validation import read_json
from graft.engine.driver.host import Host
from graft.engine.registries.triggers import FAILED
from graft.errors import Denied, ExpressionError, Rejected, RunConflict, UsageError
from graft.namespaces import DEFAULT_NAMESPACE, namespace_of
from graft.plan.quantities import render_size
from graft.plan.tags import escape_input
from graft.service.triggers.firing import ActiveTrigger, Event, Firing, evaluate
from graft.worker.failures import StepFailure
from graft.worker.kinds.decompression import ENCODINGS, Decoder, UnknownEncoding
from graft.worker.secrets import SecretResolver

MAX_FORM_FIELDS: Final = 1000
FORM: Final = "application/x-www-form-urlencoded"
GITHUB_HEADERS: Final = ("x-github-event", "x-github-delivery", "x-hub-signature-256")
DEFAULT_CHARSETS: Final = ("ascii", "iso8859-1", "utf-8")  # HTTP libraries declare these for UTF-8 content too

MIN_SECRET_LENGTH: Final = 16
MAX_ID_LENGTH: Final = 256
DEFAULT_HEADERS: Final = {"token": "authorization", "hmac": "x-hub-signature-256"}
ID_HEADERS: Final = ("idempotency-key", "x-github-delivery", "x-gitlab-event-uuid", "webhook-id")
CREDENTIAL_HEADERS: Final = frozenset({"authorization", "proxy-authorization", "cookie"})


# Decoding


def decode_body(body: bytes, headers: Mapping[str, str], max_bytes: int) -> Any:
    """Decode JSON, a form or text, or return None for an empty body. Raises UsageError."""
    body = _decompress(body, headers.get("content-encoding", ""), max_bytes)
    message = Message()
    message["content-type"] = content_type = headers.get("content-type", "")
    declared = message.get_content_charset("utf-8")
    for charset in _charsets(declared):
        with suppress(UnicodeError, LookupError):
            value = _parse(body, content_type.partition(";")[0].strip().lower(), charset)
            is_github = content_type.lower().startswith(FORM) and any(map(headers.get, GITHUB_HEADERS))
            return _with_payload(value) if is_github else value
    raise UsageError(f"the body is not {declared[:40].upper()} text, or that charset is not supported")


def _decompress(body: bytes, encoding: str, max_bytes: int) -> bytes:
    content = bytearray()
    try:
        decoder = Decoder(encoding if body else "")
        for chunk in decoder.feed(body):
            content += chunk
            if len(content) > max_bytes:
                raise UsageError(f"the decompressed body exceeds {render_size(max_bytes)}; see `web.max_webhook_size`")
        decoder.finish()
    except UnknownEncoding:
        raise UsageError(f"`Content-Encoding: {encoding[:40]}` is not supported; use one of {ENCODINGS}") from None
    except zlib.error as error:
        raise UsageError(f"the body does not match `Content-Encoding: {encoding[:40]}`: {error}") from None
    return bytes(content)


def _charsets(declared: str) -> tuple[str, ...]:
    """Return the charsets to try, in order."""
    try:
        name = codecs.lookup(declared).name
    except (LookupError, ValueError):
        return ("utf-8",)
    return ("utf-8", name) if name in DEFAULT_CHARSETS else (name,)


def _parse(body: bytes, media_type: str, charset: str) -> Any:
    """Parse a body. JSON is also recognized in a form's place, since `curl -d` labels it as one."""
    text = body.decode(charset).removeprefix("\ufeff")
    encoded = text.encode()  # which rejects lone surrogates
    if not text.strip():
        return None
    if media_type.endswith("json") or (media_type in (FORM, "") and text.lstrip().startswith(("{", "["))):
        return read_json(encoded, "the body")
    if media_type != FORM:
        return text
    if text.count("&") >= MAX_FORM_FIELDS:
        raise UsageError(f"the form has more than {MAX_FORM_FIELDS} fields")
    return dict(parse_qsl(text, keep_blank_values=True, encoding=charset, errors="strict"))


def _with_payload(form: Any) -> Any:
    """Add the fields of the JSON that GitHub sends in `payload`, which remains a string."""
    if isinstance(form, dict) and form.keys() == {"payload"} and isinstance(form["payload"], str):
        with suppress(UsageError):
            if isinstance(event := read_json(form["payload"].encode(), "the payload"), dict):
                return event | form
    return form


# Delivery


@frozen
class Delivery:
    """An HTTP request to a webhook. Header names are in lower case, and `max_bytes` limits the decompressed body."""

    flow: str
    trigger: str
    body: bytes
    headers: Mapping[str, str]
    query: Mapping[str, str] = Factory(dict)
    max_bytes: int = 1 << 20


async def deliver(host: Host, delivery: Delivery) -> Firing:
    """Handle a delivery on an up-to-date member, and return once its outcome is durable.

    Raises:
        Denied: If the webhook does not exist, or the credential is wrong. A sender cannot tell which.
        UsageError: If the delivery has no id, or does not yield valid params.
        Rejected: If the sender should try again later.
    """
    while True:
        trigger = await _authenticate(host, delivery)
        await trigger.report("")
        try:
            firing = await _fire(trigger, delivery)
        except RunConflict as conflict:
            if not trigger.is_current:
                continue
            raise Rejected(conflict.message, reason="overloaded", hint="send the delivery again later") from None
        if firing.outcome == FAILED:
            raise UsageError(f"no run was started: {firing.reason}")
        return firing


async def _fire(trigger: ActiveTrigger, delivery: Delivery) -> Firing:
    data: dict[str, Any] = {}
    try:
        data = await trio.to_thread.run_sync(_event_data, trigger, delivery)
        delivery_id = _delivery_id(trigger, delivery, data)
    except (UsageError, ExpressionError) as error:
        return await trigger.fire(Event("", "(unidentified delivery)", data, Firing(FAILED, reason=error.message)))
    return await trigger.fire(Event(delivery_id, delivery_id, data))


# Authentication


async def _authenticate(host: Host, delivery: Delivery) -> ActiveTrigger:
    name = f"{delivery.flow}:{delivery.trigger}"
    trigger = ActiveTrigger(host, name) if name in host.engine.state.triggers else None
    if trigger is not None and trigger.declared.kind == "webhook":
        credential = delivery.headers.get(_credential_header(trigger), "").strip().encode("latin-1", "replace")
        if credential and _is_valid(trigger.declared.source, credential, await _secret(trigger), delivery.body):
            return trigger
    raise Denied("unknown webhook, or invalid token or signature", reason="token")


def _credential_header(trigger: ActiveTrigger) -> str:
    return trigger.declared.header or DEFAULT_HEADERS.get(trigger.declared.source, "")


def _is_valid(method: str, credential: bytes, secret: bytes, body: bytes) -> bool:
    if method == "token":
        scheme, _, token = credential.partition(b" ")
        return hmac.compare_digest(token.strip() if scheme.lower() == b"bearer" else credential, secret)
    signature, expected = credential.removeprefix(b"sha256="), hmac.digest(secret, body, "sha256")
    is_valid_hex = hmac.compare_digest(signature.lower(), expected.hex().encode())
    return is_valid_hex or hmac.compare_digest(signature, base64.b64encode(expected))


async def _secret(trigger: ActiveTrigger) -> bytes:
    """Read the webhook's secret. If it is unusable, tell the flow's owners why, but not the sender."""
    try:
        return await _read_secret(trigger)
    except UsageError as error:
        if not trigger.problem:  # the sender is not authenticated, so it must not cause repeated writes
            await trigger.report(error.message)
    raise Rejected("this webhook's secret is unavailable", reason="no_secret", hint="see `graft flows show`")


async def _read_secret(trigger: ActiveTrigger) -> bytes:
    secret, member = trigger.declared.secret, trigger.host.member
    if secret is None:
        raise UsageError("the webhook has no secret")
    if secret.source == "env":
        source, namespace = f"the environment variable {secret.ref}", namespace_of(trigger.flow)
        inherited = os.environ.get(secret.ref, "") if namespace == DEFAULT_NAMESPACE else ""
        value = trigger.host.namespace_variables.get(namespace, {}).get(secret.ref, inherited)
    else:
        source = f"the file {secret.ref}"
        try:
            value = await trio.to_thread.run_sync(SecretResolver().resolve, secret, Path(), abandon_on_cancel=True)
        except StepFailure:
            raise UsageError(f"member {member} cannot read {source} as text") from None
    if len(value) < MIN_SECRET_LENGTH:
        raise UsageError(f"on member {member}, {source} must hold a secret of at least {MIN_SECRET_LENGTH} characters")
    return os.fsencode(value)


# Content


def _event_data(trigger: ActiveTrigger, delivery: Delivery) -> dict[str, Any]:
    hidden = CREDENTIAL_HEADERS | {_credential_header(trigger)}
    headers = {name: value for name, value in delivery.headers.items() if name not in hidden}
    body = decode_body(delivery.body, delivery.headers, delivery.max_bytes)
    data: dict[str, Any] = escape_input({"body": body, "headers": headers, "query": dict(delivery.query)})
    return data


def _delivery_id(trigger: ActiveTrigger, delivery: Delivery, data: dict[str, Any]) -> str:
    if trigger.declared.delivery_id is not None:
        value = evaluate(trigger.declared.delivery_id, data, "delivery_id")
    elif (value := next(filter(None, map(delivery.headers.get, ID_HEADERS)), None)) is None:
        raise UsageError("the delivery has no id; send an Idempotency-Key header, or set the trigger's `delivery_id`")
    if type(value) not in (str, int) or not 0 < len(str(value)) <= MAX_ID_LENGTH:
        raise UsageError(f"the delivery id must be an integer, or a string of 1 to {MAX_ID_LENGTH} characters")
    return str(value)
