"""Redaction of secrets from the output, results and errors of steps, including across chunk boundaries.

A secret is matched verbatim, line by line, and in common encodings. Other derived values, such as hashes or substrings,
are not detected. Very short or common secrets are not redacted: masking every `a` or `true` would hide nothing and make
the output unreadable.
"""

from __future__ import annotations

import base64
import json
import re
import shlex
from collections.abc import Iterable, Iterator
from typing import Any
from urllib.parse import quote, quote_plus

import msgspec

from graft.plan.tags import CONTENT, TAG, tag_body

MASK_TEXT = "***"
MASK = MASK_TEXT.encode()
MIN_CHARS = 4  # shorter secrets are not redacted
MIN_LINE = 8  # shorter lines of a secret ("}", "-----") are not redacted
MIN_PART = 6  # the shortest fragment of a truncated secret to redact
ELLIPSIS = "…"  # marks a truncated value in Graft's messages
COMMON_WORDS = frozenset({"true", "false", "null", "none"})
WRAPPED = (64, 76)  # base64 line lengths in PEM and MIME
HEAD = 4  # leading bytes of a pattern, searched for first

_json = msgspec.json.Decoder().decode
_encode = msgspec.json.Encoder().encode


def is_too_short(secret: str) -> bool:
    """Return whether `secret` is too short or too common to redact."""
    return len(secret.strip()) < MIN_CHARS or secret.strip().lower() in COMMON_WORDS


def unredacted_warning(subject: str, secret: str) -> str:
    """Return the warning for a secret that is not redacted, without revealing it."""
    count = len(secret.strip())
    if count >= MIN_CHARS:
        return f"{subject} is a common word and will not be redacted"
    characters = "1 character" if count == 1 else f"{count} characters"
    return f"{subject} has only {characters} and will not be redacted"


def encoded_forms(secret: str) -> set[str]:
    """Return every form in which `secret` may appear, or none if it is too short."""
    if is_too_short(secret):
        return set()
    variants = {secret, secret.strip(), *_quoted(secret), *_quoted(secret.strip())}
    lines = secret.splitlines()
    if len(lines) > 1:
        variants |= {line.strip() for line in lines if len(line.strip()) >= MIN_LINE}
    data = secret.encode("utf-8", "surrogateescape")
    variants |= {data.hex(), data.hex().upper(), *_base64(data)}
    return {form for form in variants if len(form) >= MIN_CHARS}


def _quoted(secret: str) -> Iterator[str]:
    """Yield `secret` escaped for JSON, Python, the shell, HTML and URLs."""
    import html  # slow to import, and most flows have no secrets

    yield from (json.dumps(secret)[1:-1], json.dumps(secret, ensure_ascii=False)[1:-1], repr(secret)[1:-1])
    yield from (shlex.quote(secret).removeprefix("'").removesuffix("'"), html.escape(secret))
    for form in (
        quote(secret, errors="replace"),
        quote(secret, "", errors="replace"),
        quote_plus(secret, "", errors="replace"),
    ):
        yield form
        yield re.sub("%[0-9A-F]{2}", lambda match: match[0].lower(), form)


def _base64(data: bytes) -> Iterator[str]:
    """Yield the base64 forms of `data` at each of the three possible alignments.

    Characters that depend on the surrounding bytes are omitted, except for complete groups and trailing padding.
    """
    for alphabet in (base64.b64encode, base64.urlsafe_b64encode):
        for before in range(3):
            text = alphabet(bytes(before) + data).decode()
            first = (before * 8 + 5) // 6
            yield text[first : (before + len(data)) * 8 // 6]
            yield text[first:]
    text = base64.b64encode(data).decode()
    for columns in WRAPPED:
        if len(text) > columns:
            yield from (text[offset : offset + columns] for offset in range(0, len(text) - columns + 1, columns))
            yield text[len(text) - len(text) % columns :]


class Redactor:
    """A filter that replaces `secrets` with `***`."""

    def __init__(self, secrets: Iterable[str]) -> None:
        self.secrets = frozenset(secrets)
        texts = {form for secret in self.secrets for form in encoded_forms(secret)}
        # Longest first: if one secret begins with another, the longer one has to be replaced as a whole.
        self.patterns = tuple(
            sorted(
                (text.encode("utf-8", "surrogateescape") for text in texts),
                key=lambda pattern: (-len(pattern), pattern),
            )
        )
        self.expression = re.compile(b"|".join(map(re.escape, self.patterns)))

    def __bool__(self) -> bool:
        return bool(self.patterns)

    def matches(self, data: bytes) -> bool:
        """Return whether `data` contains a secret. This is much faster than the regular expression."""
        return any(pattern in data for pattern in self.patterns)

    def redact(self, data: bytes) -> bytes:
        return self.expression.sub(MASK, data) if self.matches(data) else data

    def text(self, text: str) -> str:
        if not self.patterns:
            return text
        return self.redact(text.encode("utf-8", "surrogatepass")).decode("utf-8", "replace")

    def message(self, text: str) -> str:
        """Redact a message, in which a long value may have been cut within a secret."""
        parts = self.text(text).split(ELLIPSIS)
        parts[:-1] = map(self._mask_suffix, parts[:-1])
        parts[1:] = map(self._mask_prefix, parts[1:])
        return ELLIPSIS.join(parts)

    def excerpt(self, text: str) -> str:
        """Redact a part of a longer text, which may begin or end within a secret."""
        lines = self.message(text).split("\n")
        return "\n".join(self._mask_prefix(self._mask_suffix(line)) for line in lines)

    def _mask_suffix(self, text: str) -> str:
        """Mask a partial secret at the end of `text`."""
        data = text.encode("utf-8", "surrogatepass")
        offset = self.partial_match_start(data)
        return (data[:offset] + MASK).decode("utf-8", "replace") if len(data) - offset >= MIN_PART else text

    def _mask_prefix(self, text: str) -> str:
        """Mask a partial secret at the start of `text`."""
        data = text.encode("utf-8", "surrogatepass")
        head = max((_overlap(data, pattern) for pattern in self.patterns), default=0)
        return (MASK + data[head:]).decode("utf-8", "replace") if head >= MIN_PART else text

    def json(self, data: bytes) -> bytes:
        """Redact the strings, keys and numbers of a JSON document, keeping it valid."""
        if not (self.matches(data) or (self.patterns and b"\\" in data)):  # JSON in a JSON string doubles `\`
            return data
        value = _json(data)
        redacted = self.value(value)
        return data if redacted == value else _encode(redacted)

    def value(self, value: Any) -> Any:
        """Redact a JSON value. A number that contains a secret becomes a string."""
        if isinstance(value, str):
            return self.text(value)
        if isinstance(value, list):
            return [self.value(item) for item in value]
        if body := tag_body(value):  # its payload was checked when it was written
            return {TAG: body | {name: self.value(body[name]) for name in CONTENT if name in body}}
        if isinstance(value, dict):
            redacted: dict[str, Any] = {}
            for name, item in value.items():
                key = self.text(name)
                while key in redacted:  # two keys that were secrets stay distinct
                    key += "*"
                redacted[key] = self.value(item)
            return redacted
        if value is None or isinstance(value, bool):
            return value
        return MASK_TEXT if self.matches(_encode(value)) else value

    def partial_match_start(self, buffer: bytes) -> int:
        """Return the index of the longest suffix that could be the start of a secret, or `len(buffer)`."""
        return len(buffer) - max((_overlap_at_end(buffer, pattern) for pattern in self.patterns), default=0)


def _overlap_at_end(buffer: bytes, pattern: bytes) -> int:
    """Return the length of the longest suffix of `buffer` that is a proper prefix of `pattern`."""
    head = pattern[:HEAD]
    offset = buffer.find(head, max(0, len(buffer) - len(pattern) + 1))
    while offset >= 0:
        if pattern.startswith(buffer[offset:]):
            return len(buffer) - offset
        offset = buffer.find(head, offset + 1)
    return next(
        (
            size
            for size in range(min(HEAD, len(pattern), len(buffer) + 1) - 1, 0, -1)
            if buffer.endswith(pattern[:size])
        ),
        0,
    )


def _overlap(buffer: bytes, pattern: bytes) -> int:
    """Return the length of the longest prefix of `buffer` that is a proper suffix of `pattern`."""
    return _overlap_at_end(buffer[: len(pattern) - 1][::-1], pattern[::-1])


class RedactedStream:
    """An incremental redactor, which holds back any suffix that could be the start of a secret.

    Invariant: the withheld data is a proper prefix of a pattern.
    """

    def __init__(self, redactor: Redactor) -> None:
        self._redactor = redactor
        self._held = b""

    def feed(self, data: bytes) -> bytes:
        """Add a chunk, and return the redacted data that later chunks cannot affect."""
        buffer = self._held + data
        open_at = self._redactor.partial_match_start(buffer)
        clean: list[bytes] = []
        done = 0
        for match in self._redactor.expression.finditer(buffer) if self._redactor.matches(buffer) else ():
            if match.start() >= open_at:
                break  # it may be the start of a longer secret
            clean += buffer[done : match.start()], MASK
            done = match.end()
        keep_from = max(done, open_at)
        if done > open_at:
            keep_from = done + self._redactor.partial_match_start(buffer[done:])
        clean.append(buffer[done:keep_from])
        self._held = buffer[keep_from:]
        return b"".join(clean)

    def finish(self) -> bytes:
        rest, self._held = self._redactor.redact(self._held), b""
        return rest


class RedactedChunks:
    """A redactor for secrets that span the string chunks of a stream. Each chunk is JSON, and already redacted.

    Unlike `RedactedStream`, it keeps the boundaries of chunks. It holds back those that end like the start of a secret.
    """

    def __init__(self, redactor: Redactor) -> None:
        self._redactor = redactor
        self._min_held_bytes = min(MIN_PART, len(redactor.patterns[-1]) // 2)
        self._tail = b""  # the end of the text so far, if a secret starts like that
        self._held: list[bytes] = []

    def feed(self, chunk: bytes) -> list[bytes]:
        """Add a chunk, and return those that can be released."""
        if chunk.startswith(b'"'):
            text = self._tail + _json(chunk).encode()
            match = self._redactor.expression.search(text) if self._redactor.matches(text) else None
            if match and match.start() < len(self._tail):
                self._drop_held_text(len(self._tail) - match.start())
                text = MASK + text[match.end() :]
                chunk = _encode(text.decode())
            self._tail = text[self._redactor.partial_match_start(text) :]
        self._held.append(chunk)
        count = len(self._held)
        remaining = len(self._tail)
        while count and remaining > 0:
            count -= 1
            remaining -= len(_json(self._held[count]).encode()) if self._held[count].startswith(b'"') else 0
        released = self._held[:count]
        del self._held[:count]
        return released

    @property
    def may_release(self) -> bool:
        """True if the held chunks end with only a few bytes of a secret, as ordinary text often does."""
        return bool(self._held) and len(self._tail) < self._min_held_bytes

    def _drop_held_text(self, size: int) -> None:
        """Remove up to `size` bytes from the end of the withheld text."""
        for index, chunk in reversed(list(enumerate(self._held))):
            if size > 0 and chunk.startswith(b'"'):
                text = _json(chunk).encode()
                self._held[index : index + 1] = [_encode(text[:-size].decode())] if len(text) > size else []
                size -= len(text)

    def finish(self) -> list[bytes]:
        held, self._held = self._held, []
        return held
