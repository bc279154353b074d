"""The exceptions that an awaited step raises in an async flow, and their stored form.

A task's exception is rebuilt from its record even on the first execution, so a replay cannot behave differently. Its
constructor is not called, since that may take other arguments than `args` holds. A field that has no stored form is
replaced with an object that raises on any use: a default value could send the flow down the wrong branch.
"""

from __future__ import annotations

import builtins
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from graft.errors import GraftError
from graft.plan import ErrorRecord
from graft.values import CodecError, Decoder, Encoder
from graft.values.classes import class_reference

MAX_FIELD_BYTES: Final = 64 << 10
MAX_DEPTH: Final = 5  # of causes and groups
MAX_GROUP: Final = 100
_ORIGIN: Final = "__graft_origin__"


class StepFailed(Exception):
    """A step of an async flow failed without a Python exception: for example, a command or a request.

    Attributes:
        type: The error type, such as "exit.1" or "http.503".
        title: A one-line description.
        detail: Further text, such as the end of a command's output.
        step: The path of the step.
    """

    def __init__(self, type: str, title: str, detail: str = "", step: str = "") -> None:
        super().__init__(type, title, detail, step)
        self.type, self.title, self.detail, self.step = type, title, detail, step

    def __str__(self) -> str:
        return ": ".join((self.type, self.title, *self.detail.strip().splitlines()[-1:]))


class StepTimedOut(StepFailed, TimeoutError):
    """A step of an async flow exceeded its own `timeout`. It is also a `TimeoutError`."""

    def __new__(cls, *args: Any) -> StepTimedOut:
        return super().__new__(cls)

    def __init__(self, type: str, title: str, detail: str = "", step: str = "") -> None:
        TimeoutError.__init__(self, title)
        self.type, self.title, self.detail, self.step = type, title, detail, step


class Rejected(StepFailed):
    """An approval that an async flow awaited was rejected."""


class FlowError(GraftError):
    """A flow has done something that an async flow cannot do. It fails, even if it catches this exception."""


class Origin(NamedTuple):
    """The event that made a step raise an exception, and the error that the step has recorded."""

    position: int
    error: ErrorRecord | None


def with_origin(error: BaseException, position: int, record: ErrorRecord | None = None) -> BaseException:
    vars(error)[_ORIGIN] = Origin(position, record)
    return error


def origin_of(error: BaseException) -> Origin | None:
    return vars(error).get(_ORIGIN)


def position_of(error: BaseException | None, depth: int = 0) -> int:
    """Return the position of the event that led to an exception, or 0. A retry continues from there.

    A step that fails in an `except` block counts, and not the error that was being handled.
    """
    if error is None or depth > MAX_GROUP:  # user code can make a cycle
        return 0
    if (origin := origin_of(error)) is not None and origin.position:
        return origin.position
    inner = (
        [position_of(other, depth + 1) for other in error.exceptions] if isinstance(error, BaseExceptionGroup) else []
    )
    return min(filter(None, inner), default=0) or position_of(error.__cause__ or error.__context__, depth + 1)


def chain_of(error: BaseException) -> Iterator[BaseException]:
    """Yield an exception, and those that it was raised from or that it groups."""
    errors, seen = [error], {id(error)}
    for current in errors:
        yield current
        for other in (current.__cause__, current.__context__, *getattr(current, "exceptions", ())):
            if isinstance(other, BaseException) and id(other) not in seen:
                seen.add(id(other))
                errors.append(other)


def from_record(error: ErrorRecord) -> StepFailed:
    """Return the exception for a failure that has no Python exception."""
    error = error.representative()
    cls = {"timeout": StepTimedOut, "heartbeat": StepTimedOut, "rejected": Rejected}.get(error.type, StepFailed)
    return cls(error.type, error.title, error.detail, error.node)


class _Unrecorded:
    """The substitute for a field that could not be stored."""

    def __init__(self, description: str) -> None:
        self.__description = description

    def __repr__(self) -> str:
        return f"<not recorded: {self.__description}>"

    def __refuse(self, *_: Any) -> NoReturn:
        hint = "catch the exception in the task, and raise one that has the values which the flow needs"
        raise GraftError(f"{self.__description}, which cannot be recorded", hint=hint)

    __getattr__ = __bool__ = __eq__ = __lt__ = __gt__ = __le__ = __ge__ = __getitem__ = __iter__ = __call__ = __refuse
    __hash__ = None  # type: ignore[assignment]


class _Stored(msgspec.Struct, omit_defaults=True):
    """An exception. Values are in stored form, and `lost` maps the fields that have none to their class."""

    classes: list[str]  # its own, then its bases
    args: list[Any]
    fields: dict[str, Any] = {}
    lost: dict[str, str] = {}
    factory: str = ""  # the class method that `args` are for, if it is not written in Python
    group: list[_Stored] = []
    cause: _Stored | None = None


def store_exception(error: BaseException) -> bytes:
    """Return the stored form of an exception, as JSON."""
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
        stored.factory, stored.args = factory, list(map(exact, args))
    except Exception:  # a user's codec may raise anything
        with suppress(Exception):
            stored.args = [str(error)[:MAX_FIELD_BYTES].encode(errors="backslashreplace").decode()]
    for name, value in fields.items():
        try:
            stored.fields[name] = exact(value)
        except Exception:
            stored.lost[name] = type(value).__name__
    if depth < MAX_DEPTH and isinstance(error, BaseExceptionGroup):
        stored.group = [_store(inner, encoder, depth + 1) for inner in error.exceptions[:MAX_GROUP]]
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
    fields.pop(_ORIGIN, None)
    if isinstance(error, BaseExceptionGroup):
        return "", (error.message,), fields
    with suppress(Exception):  # such as pydantic's ValidationError
        factory, own, *_ = tuple[Any, ...](error.__reduce__())
        if getattr(factory, "__self__", None) is cls and not hasattr(factory, "__func__"):
            return factory.__name__, own, fields
    return "", args, fields


def step_exception(stored: Any, record: ErrorRecord | None, decoder: Decoder) -> BaseException:
    """Return what a failed step raises in its flow, given its value and its error. Raises CodecError."""
    assert record is not None
    return (stored and rebuild_exception(stored, decoder)) or from_record(record)


def rebuild_exception(stored: Any, decoder: Decoder) -> Exception | None:
    """Return the exception for a stored form, or None if a flow must not raise it. Raises CodecError."""
    error = _rebuild(msgspec.convert(stored, _Stored), decoder)
    is_safe = isinstance(error, Exception) and not isinstance(error, (StopIteration, StopAsyncIteration))
    return error if is_safe and isinstance(error, Exception) else None


def _rebuild(stored: _Stored, decoder: Decoder) -> BaseException:
    cls, args = _first_class(stored.classes, decoder.find_class), decoder.decode(stored.args)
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
        object.__setattr__(error, name, _Unrecorded(f"`{name}` of {cls.__name__} is a {kind}"))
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
