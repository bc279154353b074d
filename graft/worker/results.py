"""JSON encoding and validation of step results."""

from __future__ import annotations

import dataclasses
import json
import math
import re
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import attrs
import msgspec

from graft.plan.nesting import MAX_JSON_DEPTH, nests_deeper
from graft.plan.python_types import DICTS
from graft.plan.tags import escape_json, for_validation
from graft.plan.types import problems
from graft.values.classes import instance_phrase
from graft.values.encoding import needs_tags, string_form
from graft.worker.failures import StepFailure, UnstorableResult

EXCERPT_CHARS = 80
MAX_SEARCHED = 100_000  # containers to search for the invalid part of a result
MAX_DEPTH = 100
UNENCODABLE = {
    "int": "an oversized integer",
    "str": "a string with a lone surrogate",
    "dict": "a table with a key",
}
"""Descriptions of values that cannot be encoded although JSON supports their type."""
JSON_HINT = "use numbers, strings, lists, dicts, dates, attrs classes or dataclasses"
BOM = "\ufeff"
ALTERED_TEXT = re.compile(f'\ufffd|^\\[?"{BOM}'.encode())  # in JSON: a replaced byte, or a BOM that was kept
ENCODING_HINT = (
    'convert it to UTF-8, as with `iconv -f WINDOWS-1252 -t UTF-8`, keep its bytes with `output = "file"`, '
    'or discard it with `output = "none"`'
)
LARGE_BYTES = 64 * 1024
"""Larger results are copied before they are queued, because msgspec over-allocates its buffer by up to 50%."""


class StoredValue(msgspec.Struct, frozen=True):
    """A result that is already in stored form, so its tags are not escaped. See `graft.values.Encoder`."""

    value: Any
    is_exact: bool = False


MAX_DIGITS = 4300  # Python's limit for integer conversion
_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*"|-?Infinity|NaN|-?\d+(?:\.\d+)?(?:[eE][+-]?\d+)?')
_encoder = msgspec.json.Encoder(enc_hook=string_form)
_DURATION = re.compile(rb'"-?P[0-9T]')  # msgspec's timedelta format; Graft stores seconds


def _in_seconds(value: Any) -> Any:
    """Replace the timedeltas in a JSON-like value with seconds."""
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, dict):
        return {key: _in_seconds(item) for key, item in value.items()}
    return [_in_seconds(item) for item in value] if isinstance(value, (list, tuple)) else value


def encode_result(value: Any, returns: Any | None, max_bytes: int) -> bytes:
    """Encode a result as JSON, converting dataclasses, attrs classes, dates, sets, enums and similar types.

    Raises StepFailure: `output_schema` if it is not serializable or does not match `returns`, or `too_large`.
    """
    is_stored = type(value) is StoredValue
    if is_stored:
        value = value.value
    try:
        data = _encoder.encode(value)
        if type(value) is not str:  # strings can be long and need no checks
            if not is_stored:
                data = escape_json(_checked_json(value, data))
            if len(data) <= max_bytes and nests_deeper(data, MAX_JSON_DEPTH):
                raise UnstorableResult("output_schema", f"the result nests deeper than {MAX_JSON_DEPTH} levels")
    except StepFailure:
        raise
    except Exception as error:
        raise _encoding_failure(value, error) from None
    check_size(len(data), max_bytes)
    if returns is not None:
        mismatches = problems(returns, for_validation(msgspec.json.decode(data)))
        if mismatches:
            title = f"the result does not match `returns`: {mismatches[0]}"
            raise StepFailure("output_schema", title, "\n".join(mismatches[1:]))
    return data if len(data) < LARGE_BYTES else bytes(memoryview(data))


def _checked_json(value: Any, data: bytes) -> bytes:
    """Return the encoded `value` with durations in seconds. Raises StepFailure if the encoding is lossy."""
    _check_keys(value, data)
    if _DURATION.search(data):
        data = _encoder.encode(
            _in_seconds(msgspec.to_builtins(value, builtin_types=(timedelta,), enc_hook=string_form))
        )
    if b"null" in data and needs_tags(value) and (match := _find(value, _is_not_finite, "", set())):
        raise UnstorableResult(
            "output_schema", f"the result{match[0]} is not a finite number, which JSON cannot represent"
        )
    return data


def _check_keys(value: Any, data: bytes) -> None:
    """Raise StepFailure if two keys, such as `1` and `"1"`, collide in JSON.

    A collision is detected by `data` shrinking when it is decoded and encoded again.
    """
    if data.count(b":") < 2 or len(_encoder.encode(msgspec.json.decode(data))) == len(data):
        return
    if match := _find(value, _has_equal_keys, "", set(), containers=True):
        path, table = match
        keys = " and ".join(map(repr, _equal_keys(table)))
        raise UnstorableResult(
            "output_schema",
            f"the result{path} has keys that collide in JSON: {keys}",
            "keys are strings in JSON, so one of the values would be lost; convert the keys to distinct strings",
        )


def _equal_keys(table: dict[Any, Any]) -> tuple[Any, ...]:
    """Return the first two keys that collide in JSON, or an empty tuple."""
    seen: dict[str, Any] = {}
    for key in table:
        text = key if type(key) is str else next(iter(msgspec.json.decode(_encoder.encode({key: None}))))
        if text in seen:
            return (seen[text], key)
        seen[text] = key
    return ()


def _has_equal_keys(value: Any) -> bool:
    return isinstance(value, dict) and bool(_equal_keys(value))


def check_size(size: int, max_bytes: int) -> None:
    if size > max_bytes:
        raise UnstorableResult(
            "too_large",
            f"the result is {size} bytes; the limit is {max_bytes}",
            'write it to a file and return the path, or use `output = "file"` for a command or request',
        )


def decode_strictly(data: bytes, subject: str, charset: str = "utf-8") -> str:
    """Decode command output or a response body, without its BOM. Raises UnstorableResult."""
    try:
        return data.decode(charset).removeprefix(BOM)
    except UnicodeDecodeError as error:
        title = f"{subject} is not {charset.upper()} text: byte {error.start}"
        raise UnstorableResult("output_schema", title, ENCODING_HINT) from None


def decode_json(data: bytes, subject: str, charset: str = "utf-8") -> Any:
    """Parse command output or a response body as JSON. Raises StepFailure of type `output_schema`."""
    text = decode_strictly(data, subject, charset)
    data = text.encode(errors="surrogatepass")
    if not data.strip():
        raise StepFailure("output_schema", f"{subject} is empty, not JSON")
    if nests_deeper(data, MAX_JSON_DEPTH):
        raise StepFailure("output_schema", f"{subject} is JSON that nests deeper than {MAX_JSON_DEPTH} levels")
    try:
        return msgspec.json.decode(data)
    except ValueError as error:
        reason, position = _locate_syntax_error(text, str(error))
    line = data.count(b"\n", 0, position) + 1
    column = position - data.rfind(b"\n", 0, position)
    title = f"{subject} is not JSON: {reason} at line {line}, column {column}"
    raise StepFailure("output_schema", title, _excerpt(data, position))


def split_lines(text: str) -> list[str]:
    """Split text for `output = "lines"`. Unlike `str.splitlines`, split only at LF and CRLF."""
    text = text.removesuffix("\n")
    return [line.removesuffix("\r") for line in text.split("\n")] if text else []


def _locate_syntax_error(text: str, message: str) -> tuple[str, int]:
    """Return the syntax error and its byte offset, using `json` because msgspec's offsets are inexact."""
    try:
        json.loads(text)
    except json.JSONDecodeError as error:
        return error.msg.lower(), len(text[: error.pos].encode(errors="surrogatepass"))
    except RecursionError, ValueError:  # an integer of thousands of digits
        pass
    for token in _TOKEN.finditer(text):
        if (reason := _token_error(token[0])) is not None:
            return reason, len(text[: token.start()].encode("utf-8", "surrogatepass"))
    return message.removeprefix("JSON is malformed: "), 0


def _token_error(token: str) -> str | None:
    """Describe the problem if a token is accepted by `json` but is not valid JSON."""
    if token.startswith('"'):
        try:
            json.loads(token, strict=False).encode()
        except UnicodeEncodeError:
            return "a string contains a lone surrogate"
        return None
    if token.strip("-") in ("NaN", "Infinity"):
        return f"{token} is not a JSON value,"
    if len(token) > MAX_DIGITS:
        return f"a number has {len(token)} digits,"
    return "a number is too large," if math.isinf(float(token)) else None


def _excerpt(data: bytes, position: int) -> str:
    """Return the line around `position`, with a caret under it."""
    start = max(data.rfind(b"\n", 0, position) + 1, position - EXCERPT_CHARS // 2)
    end = data.find(b"\n", position)
    end = min(len(data) if end < 0 else end, start + EXCERPT_CHARS)
    before = data[start:position].decode("utf-8", "replace")
    return f"{before}{data[position:end].decode('utf-8', 'replace')}\n{' ' * len(before)}^"


def _encoding_failure(value: Any, error: Exception) -> StepFailure:
    if isinstance(error, RecursionError):
        return UnstorableResult("output_schema", "the result contains itself or is nested too deeply")
    if match := _find(value, _has_invalid_key, "", set(), containers=True):
        path, table = match
        key = next(item for item in table if _is_unserializable({item: None}))
        title = f"the result{path} has the key {key!r}, {instance_phrase(_type_name(key))}: JSON keys must be strings"
        return UnstorableResult("output_schema", title, "convert the keys to strings, or return a list of pairs")
    path, culprit = _find(value, _is_unserializable, "", set()) or ("", value)
    kind = _type_name(culprit)
    hint = JSON_HINT if _children(culprit) is None and isinstance(error, TypeError) else str(error)
    return UnstorableResult(
        "output_schema",
        f"the result{path} is {UNENCODABLE.get(kind, instance_phrase(kind))} that is not JSON serializable",
        hint,
    )


def _type_name(value: Any) -> str:
    return f"{type(value).__module__}.{type(value).__qualname__}".removeprefix("builtins.")


def _is_unserializable(value: Any) -> bool:
    try:
        _encoder.encode(value)
    except Exception:
        return True
    return False


def _has_invalid_key(value: Any) -> bool:
    return isinstance(value, dict) and any(type(key) is not str and _is_unserializable({key: None}) for key in value)


def _is_not_finite(value: Any) -> bool:
    return isinstance(value, float) and not math.isfinite(value)


def _find(
    value: Any, predicate: Callable[[Any], bool], path: str, seen: set[int], *, containers: bool = False
) -> tuple[str, Any] | None:
    """Return the path (`.lines[3].price`) and value of the first leaf that satisfies `predicate`.

    With `containers`, also test each container before its contents.
    """
    if id(value) in seen or len(seen) > MAX_SEARCHED or path.count(".") + path.count("[") > MAX_DEPTH:
        return None
    parts = _children(value)
    if parts is None:
        return (path, value) if predicate(value) else None
    seen.add(id(value))
    if containers and predicate(value):
        return path, value
    for step, part in parts:
        if (match := _find(part, predicate, path + step, seen, containers=containers)) is not None:
            return match
    return None


def _children(value: Any) -> list[tuple[str, Any]] | None:
    """Return the path suffix and value of each child, or None if `value` is not a container."""
    if isinstance(value, DICTS):
        return [(f".{key}" if isinstance(key, str) else f"[{key!r}]", item) for key, item in value.items()]
    if isinstance(value, (list, tuple, set, frozenset)):
        return [(f"[{index}]", item) for index, item in enumerate(value)]
    if isinstance(value, msgspec.Struct):
        return [(f".{name}", getattr(value, name, None)) for name in value.__struct_fields__]
    if attrs.has(type(value)):
        return [(f".{item.name}", getattr(value, item.name, None)) for item in attrs.fields(type(value))]
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return [(f".{item.name}", getattr(value, item.name, None)) for item in dataclasses.fields(value)]
    return None
