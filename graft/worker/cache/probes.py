"""Questions about the file system whose answers can be recorded, and asked again later.

The search of a command and the hashing of its key must look at files only through probes. They then give the same key
for as long as the probes give the same answers (`graft.worker.cache.receipts`). A forgotten probe is a stale hit, so
`test_receipts.py` traces them. Arguments and answers are plain data.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final, cast

import msgspec

if TYPE_CHECKING:
    from graft.worker.files.access import AbandonFlag

DIGEST_BYTES: Final = 16

Answer = tuple[str, tuple[Any, ...], Any]  # the probe's name, its arguments and its result

_probes: Final[dict[str, Callable[..., Any]]] = {}
_recording: Final = ContextVar["tuple[list[Answer], AbandonFlag] | None"]("recording", default=None)
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder().decode


def probe[F: Callable[..., Any]](function: F) -> F:
    """Make a function a probe. Its name must be unique."""
    name = function.__name__
    _probes[name] = function

    @wraps(function)
    def call(*arguments: Any) -> Any:
        result = function(*arguments)
        if (recorded := _recording.get()) is not None:
            recorded[0].append((name, arguments, result))
        return result

    return cast("F", call)


@contextmanager
def recording(answers: list[Answer], abandoned: AbandonFlag) -> Iterator[None]:
    """Append the answers that a block and its threads get. `abandoned` stops their long reads."""
    token = _recording.set((answers, abandoned))
    try:
        yield
    finally:
        _recording.reset(token)


def abandon_flag() -> AbandonFlag:
    recorded = _recording.get()
    if recorded is not None:
        return recorded[1]
    from graft.worker.files.access import AbandonFlag

    return AbandonFlag()


def encode_answer(name: str, arguments: tuple[Any, ...], result: Any) -> bytes:
    """Return a question and the digest of its answer. Raises UnicodeError for a name that is not UTF-8."""
    return _encode((name, arguments)) + _digest(result)


def still_holds(encoded: bytes) -> bool:
    """Return whether a probe repeats its answer. It blocks. Raises OSError or UnicodeError."""
    name, arguments = _decode(encoded[:-DIGEST_BYTES])
    return _digest(_probes[name](*arguments)) == encoded[-DIGEST_BYTES:]


def _digest(result: Any) -> bytes:
    return blake2b(_encode(result), digest_size=DIGEST_BYTES).digest()


@probe
def is_directory(path: str) -> bool:
    return os.path.isdir(path)


@probe
def has_name(path: str) -> bool:
    return os.path.lexists(path)
