"""The default release of an app: a digest of the source files that define its flows."""

from __future__ import annotations

import hashlib
import inspect
import linecache
import marshal
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from graft.version import __version__

DIGEST_LENGTH: Final = 12


def source_digest(function: Callable[..., Any]) -> bytes:
    """Return a digest of the file that defines a function. Call this during its import, before it can be edited."""
    function = inspect.unwrap(function)
    source = None
    if (spec := function.__globals__.get("__spec__")) is not None:
        with suppress(AttributeError, ImportError, OSError):
            source = spec.loader.get_source(spec.name)
    if source is None:
        # This is a script, a notebook cell or a pytest module.
        file = function.__code__.co_filename
        linecache.checkcache(file)
        source = "".join(linecache.getlines(file, function.__globals__))
    return hashlib.sha256(source.strip().encode() or marshal.dumps(function.__code__)).digest()


@lru_cache(maxsize=64)  # Each start asks for it.
def default_release(digests: frozenset[bytes]) -> str:
    """Combine the digests of files. Neither their paths nor the order of their imports matters.

    Graft's version counts too, because the workers of one release must store values alike.
    """
    return hashlib.sha256(__version__.encode() + b"".join(sorted(digests))).hexdigest()[:DIGEST_LENGTH]
