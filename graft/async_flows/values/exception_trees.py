"""The stored form of exceptions that histories of version 0 read: a tree of causes and members of groups.

It loses more than a graph does (`graft.async_flows.values.exception_graphs`), but those histories must replay as they
ran.
"""

from __future__ import annotations

import builtins
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import msgspec

from graft.async_flows.values.exception_graphs import OWN_PREFIX
from graft.async_flows.values.unrecorded import Unrecorded
from graft.values import CodecError, Decoder, Encoder
from graft.values.classes import class_reference

MAX_FIELD_BYTES: Final = 64 << 10
MAX_DEPTH: Final = 5  # of causes
NO_TREE: Final = b'{"classes":["builtins:BaseException"],"args":[]}'  # a flow raises `StepFailed` instead


class _Stored(msgspec.Struct, omit_defaults=True):
    """An exception. Values are in stored form, and `lost` maps the fields that have none to their class."""

    classes: list[str]  # its own, then its bases
    args: list[Any]
    fields: dict[str, Any] = {}
    lost: dict[str, str] = {}
    factory: str = ""  # the class method that `args` are for, if it is not written in Python
    group: list[_Stored] = []
    cause: _Stored | None = None


def store_tree(error: BaseException) -> bytes:
    """Return the stored form of an exception, as JSON. Raises RecursionError if its groups nest too deeply."""
    return msgspec.json.encode(_store(error, Encoder(None), 0))


def _store(error: BaseException, encoder: Encoder, depth: int) -> _Stored:
    def exact(value: Any) -> Any:
        stored = encoder.exact(value)
        if len(msgspec.json.encode(stored)) > MAX_FIELD_BYTES:
            raise CodecError("is too large")
        return stored

    cls = type(error)
    stored = _Stored([class_reference(base) for base in cls.__mro__ if issubclass(base, BaseException)], [])
    factory, args, fields = _parts(error)
    try:
        stored.args = list(map(exact, args))
        stored.factory = factory
    except Exception:  # a user's codec may raise anything
        with suppress(Exception):
            stored.args = [str(error)[:MAX_FIELD_BYTES].encode(errors="backslashreplace").decode()]
    for name, value in fields.items():
        try:
            stored.fields[name] = exact(value)
        except Exception:
            stored.lost[name] = type(value).__name__
    if isinstance(error, BaseExceptionGroup):
        stored.group = [_store(inner, encoder, depth + 1) for inner in error.exceptions]
    if depth < MAX_DEPTH and error.__cause__ is not None:
        stored.cause = _store(error.__cause__, encoder, depth + 1)
    return stored


def _builtin_base(cls: type[BaseException]) -> Any:
    """Return the built-in exception class that determines the layout of instances."""
    bases = [base for base in cls.__mro__ if base.__module__ == builtins.__name__]
    return max(bases, key=lambda base: base.__basicsize__)


def _parts(error: BaseException) -> tuple[str, tuple[Any, ...], dict[str, Any]]:
    """Split an exception into a factory's name, the arguments for that or for its built-in base, and its fields."""
    cls = type(error)
    _, args, *state = _builtin_base(cls).__reduce__(error)
    fields = {**(state[0] if state else {})}
    for base in cls.__mro__:
        slots = vars(base).get("__slots__", ())
        names = [slots] if isinstance(slots, str) else slots
        fields |= {name: getattr(error, name) for name in names if not name.startswith("__") and hasattr(error, name)}
    fields = {name: value for name, value in fields.items() if not name.startswith(OWN_PREFIX)}
    if isinstance(error, BaseExceptionGroup):
        return "", (error.message,), fields
    with suppress(Exception):  # such as pydantic's ValidationError
        factory, own, *_ = tuple[Any, ...](error.__reduce__())
        if getattr(factory, "__self__", None) is cls and not hasattr(factory, "__func__"):
            return factory.__name__, own, fields
    return "", args, fields


def rebuild_tree(stored: Any, decoder: Decoder) -> Exception | None:
    """Return the exception for a stored form, or None if a flow must not raise it. Raises CodecError."""
    error = _rebuild(msgspec.convert(stored, _Stored), decoder)
    is_safe = isinstance(error, Exception) and not isinstance(error, (StopIteration, StopAsyncIteration))
    return error if is_safe and isinstance(error, Exception) and error else None


def _rebuild(stored: _Stored, decoder: Decoder) -> BaseException:
    cls = _first_class(stored.classes, decoder.find_class)
    args = decoder.decode(stored.args)
    try:
        if stored.factory and class_reference(cls) == stored.classes[0]:
            error: BaseException = getattr(cls, stored.factory)(*args)
        else:
            base = _builtin_base(cls)
            args += [[_rebuild(inner, decoder) for inner in stored.group]] if stored.group else []
            error = base.__new__(cls, *args)
            base.__init__(error, *args)
    except (TypeError, ValueError) as reason:
        hint = "catch it in the task, and raise an exception of your own"
        raise CodecError(f"cannot restore the exception {cls.__name__}: {reason}", hint=hint) from None
    for name, value in stored.fields.items():
        object.__setattr__(error, name, decoder.decode(value))
    for name, kind in stored.lost.items():
        object.__setattr__(error, name, Unrecorded(f"`{name}` of {cls.__name__} is a {kind}"))
    if stored.cause is not None:
        with suppress(CodecError):
            BaseException.__cause__.__set__(error, _rebuild(stored.cause, decoder))  # type: ignore[union-attr]
    return error


def _first_class(references: list[str], find: Callable[[str, type], Any]) -> Any:
    """Return the first class that exists here. The flow cannot name one that does not, but it can name its bases."""
    for reference in references:
        with suppress(ImportError, LookupError):
            return find(reference, BaseException)
    return Exception
