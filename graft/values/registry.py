"""The codecs that users register, and the modules that hold the built-in ones."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import Any, BinaryIO, Final, NamedTuple

from graft.errors import GraftError

LIBRARIES: Final = ("numpy", "pandas", "polars", "pyarrow", "pydantic")
"""Each has a module `NAME_codecs` with `supports(cls)`, `encode(value, encoder)` and `decode(body, decoder)`."""
NO_CODEC_HINT: Final = "convert it, register a codec with `graft.register_codec`, or enable `pickle` on the task"


class CodecError(GraftError):
    """A value cannot be stored or restored. `path` locates it in the enclosing value, as in `.models[2]`."""

    path = ""


class Codec(NamedTuple):
    """A registered codec. Importing `module` registers it."""

    write: Callable[[Any, BinaryIO], object]
    read: Callable[[BinaryIO], Any]
    summary: Callable[[Any], str] | None
    module: str


registered: Final[dict[type, Codec]] = {}


def register_codec[T](
    cls: type[T],
    *,
    write: Callable[[T, BinaryIO], object],
    read: Callable[[BinaryIO], T],
    summary: Callable[[T], str] | None = None,
) -> None:
    """Allow tasks to return and receive instances of a class.

    Call this at the top level of a module that the returning task imports.

    Args:
        cls: The class. Each subclass needs its own codec.
        write: Writes a value to a binary file, which is not seekable.
        read: Reads the value back from a binary file.
        summary: Describes a value in a few words, for `graft show`.

    Raises:
        TypeError: If `cls` is not a class, or is a JSON type.
    """
    if not isinstance(cls, type) or cls in (str, int, float, bool, list, dict, type(None)):
        raise TypeError(f"register_codec() expects a class that is not a JSON type, got {cls!r}")
    registered[cls] = Codec(write, read, summary, sys._getframe(1).f_globals.get("__name__", "__main__"))


@cache
def codecs_of(library: str) -> Any:
    """Import the codecs of one of `LIBRARIES`, or else those of the standard library."""
    return import_module(f"graft.values.{library if library in LIBRARIES else 'standard'}_codecs")


def builtin_codecs(cls: type) -> Any | None:
    """Return the module whose codecs support `cls`, or None."""
    packages = (base.__module__.partition(".")[0].removesuffix("_core") for base in cls.__mro__)
    candidates = (next((package for package in packages if package in LIBRARIES), ""), "")
    return next((module for module in map(codecs_of, candidates) if module.supports(cls)), None)
