"""Decoding of the body of a webhook delivery."""

from __future__ import annotations

import codecs
import zlib
from collections.abc import Mapping
from contextlib import suppress
from email.message import Message
from typing import Any, Final
from urllib.parse import parse_qsl

from graft.api.validation import read_json
from graft.errors import UsageError
from graft.plan.quantities import render_size
from graft.worker.kinds.decompression import ENCODINGS, Decoder, UnknownEncoding

MAX_FORM_FIELDS: Final = 1000
FORM: Final = "application/x-www-form-urlencoded"
GITHUB_HEADERS: Final = ("x-github-event", "x-github-delivery", "x-hub-signature-256")
DEFAULT_CHARSETS: Final = ("ascii", "iso8859-1", "utf-8")  # HTTP libraries declare these for UTF-8 content too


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
