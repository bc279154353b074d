"""Authentication, decoding and identification of webhook deliveries, on the member that receives them."""

from __future__ import annotations

import codecs
import os
import zlib
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from email.message import Message
from hashlib import sha256
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl

import trio
from attrs import Factory, frozen

from graft.api.validation import read_json
from graft.engine.driver.host import Host
from graft.engine.registries.triggers import DUPLICATE, FAILED
from graft.errors import Denied, ExpressionError, GraftError, Rejected, RunConflict, UsageError
from graft.namespaces import DEFAULT_NAMESPACE, namespace_of
from graft.plan.quantities import render_size
from graft.plan.tags import escape_input
from graft.service.triggers import signatures
from graft.service.triggers.deliveries import REJECTED, VERIFIED, DeliveryLog
from graft.service.triggers.firing import ActiveTrigger, Event, Firing, evaluate
from graft.service.triggers.signatures import BadCredential
from graft.worker.failures import StepFailure
from graft.worker.kinds.decompression import ENCODINGS, Decoder, UnknownEncoding
from graft.worker.secrets import SecretResolver

MAX_FORM_FIELDS: Final = 1000
FORM: Final = "application/x-www-form-urlencoded"
MULTIPART: Final = "multipart/form-data"
GITHUB_HEADERS: Final = ("x-github-event", "x-github-delivery", "x-hub-signature-256")
DEFAULT_CHARSETS: Final = ("ascii", "iso8859-1", "utf-8")  # HTTP libraries declare these for UTF-8 content too
BODY_HEADERS: Final = {"stripe": {"content-type": "application/json"}, "slack": {"content-type": FORM}}
"""How to decode the bodies that contain their signed id. A replay could change the request's own headers."""

MAX_ID_LENGTH: Final = 256
ID_HEADERS: Final = ("idempotency-key", "x-github-delivery", "x-gitlab-event-uuid", "webhook-id")
CREDENTIAL_HEADERS: Final = frozenset({"authorization", "proxy-authorization", "cookie"})
SENDER_MESSAGES: Final = {  # with a hint, by the reason of an `Unauthenticated`
    "token": ("unknown webhook, or invalid token or signature", None),
    "too_large": ("the request body exceeds the size limit", "see `web.max_webhook_size`"),
    "no_secret": ("this webhook's secret is unavailable", "see `graft flows show`"),
}


# Decoding


def decode_body(body: bytes, headers: Mapping[str, str], max_bytes: int) -> Any:
    """Decode JSON, a form or text, or return None for an empty body. Raises UsageError."""
    body = _decompress(body, headers.get("content-encoding", ""), max_bytes)
    message = Message()
    message["content-type"] = content_type = headers.get("content-type", "")
    declared = message.get_content_charset("utf-8")
    if body and message.get_content_type() == MULTIPART:
        return _parse_multipart(body, message.get_boundary(), declared)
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
    except LookupError, ValueError:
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
    return _group_fields(parse_qsl(text, keep_blank_values=True, encoding=charset, errors="strict"))


def _parse_multipart(body: bytes, boundary: str | None, charset: str) -> dict[str, str | list[str]]:
    """Return the text fields of a form. An attachment is refused, since a run would otherwise start without it."""
    from python_multipart.multipart import Field, File, FormParser  # lazy: few senders need it

    fields: list[tuple[str, str]] = []
    is_complete = False

    def add_text(field: Field) -> None:
        name = (field.field_name or b"").decode(errors="replace")
        part = Message()
        part["content-type"] = field.content_type or ""
        declared = part.get_content_charset(charset)
        for candidate in _charsets(declared):
            with suppress(UnicodeError, LookupError):
                text = (field.value or b"").decode(candidate)
                text.encode()  # which rejects lone surrogates
                fields.append((name, text))
                return
        raise UsageError(f"the field `{name[:80]}` is not {declared[:40].upper()} text")

    def add_file(file: File) -> None:
        name = (file.field_name or b"").decode(errors="replace")
        if file.file_name or file.size:
            file_name = (file.file_name or b"").decode(errors="replace")
            raise UsageError(f"the field `{name[:80]}` has the attachment {file_name[:80]!r}; send its URL instead")
        fields.append((name, ""))  # a file input that was left empty

    def finish() -> None:
        nonlocal is_complete
        is_complete = True

    limits = {"MAX_FIELDS": MAX_FORM_FIELDS, "MAX_MEMORY_FILE_SIZE": len(body)}
    try:
        parser = FormParser(MULTIPART, add_text, add_file, finish, boundary, config=limits)
        parser.write(body)
        parser.finalize()
    except ValueError as error:
        raise UsageError(f"the multipart form is invalid: {error!s:.200}") from None
    if not is_complete:
        raise UsageError("the multipart form ends before its closing boundary")
    return _group_fields(fields)


def _group_fields(fields: Iterable[tuple[str, str]]) -> dict[str, str | list[str]]:
    """Return the fields of a form or a query by name. One that is repeated has a list of its values."""
    groups = defaultdict(list)
    for name, value in fields:
        groups[name].append(value)
    return {name: values if len(values) > 1 else values[0] for name, values in groups.items()}


def _with_payload(form: Any) -> Any:
    """Add the fields of the JSON that GitHub and Slack send in `payload`, which remains a string."""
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
    query: Sequence[tuple[str, str]] = ()
    max_bytes: int = 1 << 20


@frozen
class UrlCheck(Firing):
    """The answer to a sender that checks the webhook's URL: the JSON body and the headers of the response."""

    outcome: str = VERIFIED
    reason: str = "answered the sender's URL check"
    body: dict[str, Any] = Factory(dict)
    headers: dict[str, str] = Factory(dict)


@frozen
class Acknowledgement(Firing):
    """The outcome of a Slack command or interaction. Slack would act on a response body, so it must be empty."""


class Unauthenticated(Denied):
    """A delivery was rejected before it proved that it knows the secret.

    The message is for the sender. `cause` is for the flow's owners, and is empty if the webhook does not exist.
    """

    def __init__(self, reason: str, cause: str = "") -> None:
        message, hint = SENDER_MESSAGES[reason]
        super().__init__(message, reason=reason, hint=hint)
        self.cause = cause


async def deliver(host: Host, log: DeliveryLog, delivery: Delivery) -> Firing:
    """Handle a delivery on an up-to-date member, and return once its outcome is durable.

    Raises:
        Unauthenticated: If the webhook does not exist or the credential is wrong, and a sender cannot tell which. Also
            if the body is too large, or the secret is unavailable. Nothing has been written.
        UsageError: If the delivery has no id, or does not yield valid params.
        Rejected: If the sender should try again later.
    """
    while True:
        trigger, key = await _authenticate(host, log, delivery)
        event = await _read_event(trigger, delivery)
        try:
            await trigger.report("")  # earlier releases replicated the problems with a secret
            firing = _url_check(trigger, delivery, event, key) or await trigger.fire(event)
        except GraftError as error:
            if isinstance(error, RunConflict) and not trigger.is_current:
                continue
            log.add(trigger, Firing(REJECTED, reason=error.message), event.label)
            if isinstance(error, RunConflict):
                raise Rejected(error.message, reason="overloaded", hint="send the delivery again later") from None
            raise
        if firing.outcome == FAILED:
            raise UsageError(f"no run was started: {firing.reason}")
        if firing.outcome in (DUPLICATE, VERIFIED):
            log.add(trigger, firing, event.id if firing.outcome == DUPLICATE else "")
        is_slack_event = _field(event.data.get("body"), "event_id") is not None
        if trigger.declared.source == "slack" and not is_slack_event and firing.outcome != VERIFIED:
            return Acknowledgement(firing.outcome, firing.run_id, firing.reason)
        return firing


def _url_check(trigger: ActiveTrigger, delivery: Delivery, event: Event, key: bytes) -> UrlCheck | None:
    scheme, body = trigger.declared.source, event.data.get("body")
    if scheme == "slack" and _field(body, "type") == "url_verification":
        return UrlCheck(body={"challenge": _field(body, "challenge")})
    if scheme == "standard" and (challenge := delivery.headers.get("webhook-challenge")):
        return UrlCheck(headers={"webhook-challenge-response": signatures.answer_challenge(key, challenge)})
    return None


# Authentication


async def _authenticate(host: Host, log: DeliveryLog, delivery: Delivery) -> tuple[ActiveTrigger, bytes]:
    """Return the webhook and its key, or list the delivery as rejected and raise Unauthenticated."""
    name = f"{delivery.flow}:{delivery.trigger}"
    trigger = ActiveTrigger(host, name) if name in host.engine.state.triggers else None
    reason = "too_large" if len(delivery.body) > delivery.max_bytes else "token"
    if trigger is None or trigger.declared.kind != "webhook":
        raise Unauthenticated(reason)
    try:
        if reason == "too_large":
            raise BadCredential(f"the body exceeds {render_size(delivery.max_bytes)}; see `web.max_webhook_size`")
        signatures.require_credential(trigger.declared, delivery.headers)
        key = await _read_key(trigger)
        log.report(trigger, "")
        signatures.verify(trigger.declared, delivery.headers, delivery.body, key, host.environment.clock.wall())
    except BadCredential as error:
        cause = str(error)
    except UsageError as error:
        reason, cause = "no_secret", error.message
        log.report(trigger, cause)
    else:
        return trigger, key
    log.add(trigger, Firing(REJECTED, reason=cause))
    raise Unauthenticated(reason, cause)


async def _read_key(trigger: ActiveTrigger) -> bytes:
    """Read the key from the webhook's secret. Raises UsageError, whose message the sender must not see."""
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
    try:
        return signatures.decode_key(trigger.declared, value)
    except ValueError as expected:
        raise UsageError(f"on member {member}, {source} must hold {expected}") from None


# Content


async def _read_event(trigger: ActiveTrigger, delivery: Delivery) -> Event:
    data: dict[str, Any] = {}
    try:
        data = await trio.to_thread.run_sync(_event_data, trigger, delivery)
        delivery_id = _delivery_id(trigger, delivery, data)
    except (UsageError, ExpressionError) as error:
        return Event("", "(unidentified delivery)", data, Firing(FAILED, reason=error.message))
    return Event(delivery_id, delivery_id, data)


def _event_data(trigger: ActiveTrigger, delivery: Delivery) -> dict[str, Any]:
    hidden = CREDENTIAL_HEADERS.union(signatures.credential_headers(trigger.declared))
    headers = {name: value for name, value in delivery.headers.items() if name not in hidden}
    scheme = trigger.declared.source
    body = decode_body(delivery.body, BODY_HEADERS.get(scheme, delivery.headers), delivery.max_bytes)
    body = _with_payload(body) if scheme == "slack" else body
    data: dict[str, Any] = escape_input({"body": body, "headers": headers, "query": _group_fields(delivery.query)})
    return data


def _delivery_id(trigger: ActiveTrigger, delivery: Delivery, data: dict[str, Any]) -> str:
    """Return a delivery's id. By default, a scheme that signs one uses only that, so a replay cannot change it."""
    scheme = trigger.declared.source
    if trigger.declared.delivery_id is not None:
        value = evaluate(
            trigger.declared.delivery_id, data, "delivery_id", strictness=trigger.host.values.new_run_strictness
        )
    elif scheme == "standard":
        value = signatures.standard_header(delivery.headers, "id")
    elif scheme == "slack":  # a command or an interaction has no `event_id`, but its `trigger_id` makes the body unique
        value = _field(data["body"], "event_id") or sha256(delivery.body).hexdigest()[:32]
    elif scheme == "stripe":
        if (value := _field(data["body"], "id")) is None:
            raise UsageError("the body has no `id`, so it is not a Stripe event; set the trigger's `delivery_id`")
    elif (value := next(filter(None, map(delivery.headers.get, ID_HEADERS)), None)) is None:
        raise UsageError("the delivery has no id; send an Idempotency-Key header, or set the trigger's `delivery_id`")
    if type(value) not in (str, int) or not 0 < len(str(value)) <= MAX_ID_LENGTH:
        raise UsageError(f"the delivery id must be an integer, or a string of 1 to {MAX_ID_LENGTH} characters")
    return str(value)


def _field(body: Any, name: str) -> Any:
    return body.get(name) if isinstance(body, dict) else None
