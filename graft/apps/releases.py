"""The default release of an app: a digest of the source files that define its flows.

A web server often imports fewer of those files than a worker, and so computes another digest. As a new release, it
would remove the schedules that it lacks. So a worker joins a known unnamed release whose files it has unchanged,
whether or not it has imported them.
"""

from __future__ import annotations

import hashlib
import inspect
import linecache
import marshal
import sys
import tokenize
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

from graft.version import __version__

DIGEST_LENGTH: Final = 12

type Source = tuple[str, str, str]
"""The name of a flow, the path of its file from the import root, and a digest of that file and of Graft's version."""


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


def flow_source(name: str, function: Callable[..., Any], digest: bytes) -> Source:
    """Describe the file of a flow, given its `source_digest`."""
    function = inspect.unwrap(function)
    file = Path(function.__code__.co_filename)
    depth = function.__module__.count(".") + 1 + (file.stem == "__init__")
    return name, "/".join(file.parts[-depth:]), default_release(frozenset([digest]))


def has_sources(own: Iterable[Source], sources: Iterable[Source]) -> bool:
    """Return whether a process has the files of a release: as it has imported them, or else on its import path."""
    imported = {flow: digest for flow, _, digest in own}
    return all(digest == (imported.get(flow) or _file_digest(path)) for flow, path, digest in sources)


def _file_digest(path: str) -> str:
    for root in sys.path:
        if (file := Path(root, path)).is_file():
            with suppress(OSError, SyntaxError, ValueError), tokenize.open(file) as source:
                return default_release(frozenset([hashlib.sha256(source.read().strip().encode()).digest()]))
    return ""


def next_name(release: str) -> str:
    """Return a substitute for a digest whose release has since been extended with files that are now different."""
    return default_release(frozenset([release.encode()]))
