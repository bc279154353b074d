"""Validation of the arguments of the library's functions."""

from __future__ import annotations

import dataclasses
import math
import os
import sys
import traceback
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

import attrs
import msgspec

from graft.app.current_namespace import current_namespace
from graft.app.location import DEFAULT_DATA_DIRECTORY, Location
from graft.errors import InvalidParams, UsageError
from graft.namespaces import validate_namespace
from graft.plan.python_types import field_values
from graft_dsl.python.recording import recording

Data = str | os.PathLike[str] | None
Server = str | Sequence[str] | None


def check_caller() -> None:
    """Raise UsageError if Graft itself is executing the calling code, so that a run would start more runs."""
    if recording.get() is not None:
        raise UsageError("a flow function cannot start a run", hint="call the other flow directly, as a sub-flow")
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_globals.get("__name__") == "graft.usercode.importer":
            raise UsageError(
                "this module starts a run when it is imported, and Graft imports it to load its tasks",
                hint='move the call under `if __name__ == "__main__":`',
            )


def resolve_location(data: Data, server: Server, namespace: str | None) -> Location:
    """Combine the arguments with the environment variables that the command line reads."""
    if data is not None and server is not None:
        raise UsageError("`data` and `server` are mutually exclusive")
    if data == "":
        raise UsageError("`data` is empty", hint=f"omit it to use {DEFAULT_DATA_DIRECTORY} in the current directory")
    namespace = current_namespace() if namespace is None else validate_namespace(namespace)
    if data is None and server is None:
        server = os.environ.get("GRAFT_SERVER") or None
    if server is None:
        directory = os.path.abspath(data or os.environ.get("GRAFT_DATA") or DEFAULT_DATA_DIRECTORY)
        return Location(directory, namespace=namespace)
    servers = tuple((server if isinstance(server, str) else ",".join(server)).replace(",", " ").split())
    if not servers:
        raise UsageError("`server` is empty", hint='use `server="HOST:PORT"`')
    files: dict[str, Any] = {
        name: os.environ.get(f"GRAFT_{name.upper()}") for name in ("tls_ca", "tls_cert", "tls_key")
    }
    no_tls = os.environ.get("GRAFT_NO_TLS") == "1"
    return Location(servers=servers, no_tls=no_tls, namespace=namespace, inherited=frozenset(files), **files)


def to_json(value: Any, subject: str) -> Any:
    """Convert a value to JSON data. Raises InvalidParams."""
    try:
        return _plain(value)
    except (TypeError, ValueError, RecursionError) as error:
        hint = "pass numbers, strings, dates, containers, dataclasses or pydantic models"
        raise InvalidParams(f"{subject} cannot be stored as JSON: {error}", hint=hint) from None


def _plain(value: Any) -> Any:
    if isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"{value} is not a finite number")
    if isinstance(value, (set, frozenset)):  # sorted, so that another process repeats the same params
        return sorted(map(_plain, value), key=repr)
    if isinstance(value, (list, tuple)):
        return [_plain(item) for item in value]
    if isinstance(value, Mapping):
        keys = msgspec.to_builtins(dict.fromkeys(value), str_keys=True, enc_hook=_unwrap)
        if len(keys) < len(value):
            raise ValueError("two keys are the same string")
        return dict(zip(keys, map(_plain, value.values()), strict=True))
    if isinstance(value, timedelta):
        return value.total_seconds()
    if dataclasses.is_dataclass(value) or attrs.has(type(value)):
        return _plain(field_values(value))
    plain = msgspec.to_builtins(value, builtin_types=(timedelta,), enc_hook=_unwrap)
    return plain if plain is value else _plain(plain)


def _unwrap(value: Any) -> Any:
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if isinstance(value, datetime):  # a subclass, such as `pandas.Timestamp`
        return value.isoformat()
    if hasattr(type(value), "model_dump"):  # its JSON mode would replace secrets with asterisks
        return _plain(value.model_dump(by_alias=True, round_trip=True))
    if type(value).__module__.startswith("pydantic") and "Url" in type(value).__name__:
        return str(value)
    if type(value).__module__ == "numpy" and value.shape == () and value.dtype.kind in "biufU":
        return value.item()
    raise TypeError(f"it contains a value of type {type(value).__name__}")
