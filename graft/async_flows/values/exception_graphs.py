"""The stored form of an exception: a flat list of it and of all the exceptions that it refers to.

Causes, contexts, the members of groups, and exceptions in arguments or fields are indexes into that list. So neither
depth nor cycles matter, and an exception that is both a field and the cause stays one object.

An exception is rebuilt without calling its constructor, which may take other arguments than `args` holds. No exception
is refused: an argument or a field that has no stored form, or that does not fit, is replaced with `Unrecorded`.
"""

from __future__ import annotations

import asyncio
import base64
import re
import zlib
from collections.abc import Callable
from contextlib import suppress
from types import BuiltinFunctionType, FunctionType
from typing import Any, Final

import msgspec

from graft.async_flows.values.seen_classes import SeenClasses
from graft.async_flows.values.task_frames import FRAMES, Location
from graft.async_flows.values.unrecorded import Unrecorded
from graft.plan.nesting import MAX_JSON_DEPTH, nests_deeper
from graft.plan.tags import Body, make_tag, wrap
from graft.values import CodecError, Decoder, Encoder
from graft.values.class_descriptions import MESSAGE, derive_class, description_of
from graft.values.classes import class_reference, rebuilt_classes, slots_of
from graft.values.record_codecs import ClassChanged

OWN_PREFIX: Final = "__graft_"  # of the attributes that Graft adds to exceptions
IS_REBUILT: Final = f"{OWN_PREFIX}rebuilt__"  # marks a cancellation that happened in a task
PART_LIMITS: Final = (16 << 20, 64 << 10, 1 << 10, 32)  # the bytes of one argument or field, tried in turn
MAX_PLAIN_BYTES: Final = 64 << 10  # a larger graph is compressed
MAX_LOCATED: Final = 10  # the exceptions of a graph whose frames are stored

Locate = Callable[[BaseException], list[Location]]
"""A function that returns the frames to store for an exception."""

# These read and write the attributes of an exception whatever properties or `__setattr__` its class defines.
_BASE: Final[Any] = vars(BaseException)
_CONSTRUCTOR: Final = "__new__"  # as a factory
_SURROGATE: Final = re.compile("([\ud800-\udfff])")


class _Node(msgspec.Struct, omit_defaults=True):
    """An exception. Its arguments and fields are in stored form, and numbers are indexes into the graph."""

    cls: int
    args: list[Any] = []
    fields: dict[str, Any] = {}
    slots: dict[str, Any] = {}  # the attributes outside its `__dict__`, such as `errno`
    message: Any = None  # what `str()` returned, if Python code has computed it
    factory: str = ""  # the class method of an extension module that makes it, if one does
    factory_args: list[Any] = []
    members: list[int] = []  # of a group
    group_args: list[Any] | None = None  # the `args` of a group whose class takes others than a message and members
    cause: int | None = None
    context: int | None = None
    suppresses_context: bool = False
    frames: list[Location] = []


class _Graph(msgspec.Struct):
    """The exception that was raised, and then the others."""

    nodes: list[_Node]
    classes: list[list[Body]]  # each class and then its ancestors, as from `Encoder.identify`


def store_graph(
    error: BaseException,
    max_bytes: int,
    redact: Callable[[bytes], bytes],
    warn: Callable[[str], None],
    locate: Locate | None,
) -> bytes | None:
    """Return the stored form of an exception as JSON, or None if it exceeds `max_bytes` even without its fields."""
    for limit in PART_LIMITS:
        encoder = _GraphEncoder(limit)
        data = redact(msgspec.json.encode(encoder.graph_of(error, locate)))
        if len(data) > MAX_PLAIN_BYTES:
            data = b'"%b"' % base64.b64encode(zlib.compress(data))
        if len(data) <= max_bytes:
            for text in encoder.warnings:
                warn(text)
            return data
    return None


class _GraphEncoder(Encoder):
    """An encoder for one graph, in which no argument or field exceeds `limit` bytes."""

    def __init__(self, limit: int) -> None:
        super().__init__(None)
        self._limit = limit
        self._errors: list[BaseException] = []
        self._indexes: dict[int, int] = {}  # by the `id` of an exception
        self._class_indexes: dict[type, int] = {}

    def graph_of(self, error: BaseException, locate: Locate | None) -> _Graph:
        self._index_of(error)
        nodes = [self._node(pending) for pending in self._errors]  # the list grows meanwhile
        if locate is not None:
            for node, located in zip(nodes[:MAX_LOCATED], self._errors, strict=False):
                node.frames = locate(located)
        return _Graph(nodes, list(map(self._ancestry, self._class_indexes)))

    def _ancestry(self, cls: type) -> list[Body]:
        ancestors = [base for base in cls.__mro__[1:] if issubclass(base, BaseException) and not description_of(base)]
        return [self.identify(cls), *({"type": class_reference(base)} for base in ancestors)]

    def _index_of(self, error: BaseException) -> int:
        if id(error) not in self._indexes:
            self._indexes[id(error)] = len(self._errors)
            self._errors.append(error)
        return self._indexes[id(error)]

    def _node(self, error: BaseException) -> _Node:
        cls = type(error)
        node = _Node(self._class_indexes.setdefault(cls, len(self._class_indexes)))
        node.factory, factory_args = _factory_of(error)
        if not (node.factory or _can_allocate(error)):
            self.warn(f"{cls.__name__} cannot be rebuilt, so the flow receives another class of that name")
        with suppress(RecursionError):
            node.factory_args = self._parts(list(factory_args), f"a part of {cls.__name__}")
        args = (error.message,) if isinstance(error, BaseExceptionGroup) else _BASE["args"].__get__(error)
        node.args = [self._part(arg, f"an argument of {cls.__name__}", has_text=True) for arg in args]
        for name, value in list(vars(error).items()):
            if not name.startswith(OWN_PREFIX):
                node.fields[name] = self._part(value, f"`{name}` of {cls.__name__}")
        for name, value in _slot_values(error).items():
            node.slots[name] = self._part(value, f"`{name}` of {cls.__name__}")
        if isinstance(error, AttributeError) and "obj" in node.slots:
            node.slots["obj"] = self._unrecorded(error.obj, f"`obj` of {cls.__name__}")
        if isinstance(cls.__str__, FunctionType):
            node.message = self._text(str, error)
        if isinstance(error, BaseExceptionGroup):
            node.members = list(map(self._index_of, error.exceptions))
            if isinstance(cls.__new__, FunctionType):
                node.group_args = [self._part(arg, f"an argument of {cls.__name__}") for arg in error.args]
        if (cause := _BASE["__cause__"].__get__(error)) is not None:
            node.cause = self._index_of(cause)
        if (context := _BASE["__context__"].__get__(error)) is not None:
            node.context = self._index_of(context)
        node.suppresses_context = _BASE["__suppress_context__"].__get__(error)
        return node

    def _parts(self, value: Any, subject: str) -> Any:
        """Encode nested lists and tables, replacing only the innermost values that have no stored form."""
        if type(value) is list:
            return [self._parts(item, subject) for item in value]
        if type(value) is dict and all(type(key) is str for key in value):
            return wrap({key: self._parts(item, subject) for key, item in value.items()})
        return self._part(value, subject, has_text=True)

    def _part(self, value: Any, subject: str, *, has_text: bool = False) -> Any:
        try:
            stored = self.exact(value)
            data = msgspec.json.encode(stored)
        except Exception:  # a user's codec may raise anything
            return self._unrecorded(value, subject, has_text=has_text)
        if len(data) <= self._limit and not nests_deeper(data, MAX_JSON_DEPTH // 2):
            return stored
        self.warn(f"{subject} is too large to be recorded")
        if type(value) is str and has_text:
            return self._text(str, value)
        return self._unrecorded(value, subject, has_text=has_text)

    def _unrecorded(self, value: Any, subject: str, *, has_text: bool = False) -> Any:
        if type(value) is Unrecorded:
            return self.exact(value)
        classes = list(map(class_reference, type(value).__mro__))
        texts = [self._text(str, value), self._text(repr, value)] if has_text else None
        return make_tag("unrecorded", state=[f"{subject} is a {type(value).__name__}", classes, texts])

    def _text(self, convert: Callable[[Any], str], value: Any) -> Any:
        try:
            text = str.__str__(convert(value))
        except Exception:
            text = f"<{type(value).__name__}>"
        return self.exact(text if len(text) <= self._limit else text[: self._limit] + "…")

    def exact(self, value: Any, step: str | int | None = None) -> Any:
        if type(value) is Unrecorded:  # a sub-flow raises the exception of its step
            return make_tag("unrecorded", state=self.exact(value.__getstate__()))
        if issubclass(type(value), BaseException):
            return make_tag("exception", index=self._index_of(value))
        if type(value) is str and not value.isascii() and _SURROGATE.search(value):  # as in a file name
            parts = _SURROGATE.split(value)
            return make_tag("surrogates", state=[ord(part) if n % 2 else part for n, part in enumerate(parts)])
        return super().exact(value, step)


def _factory_of(error: BaseException) -> tuple[str, tuple[Any, ...]]:
    """Return the name and the arguments of the factory that rebuilds an exception, if it needs one."""
    with suppress(Exception):  # such as pydantic's ValidationError
        factory, args, *_ = tuple[Any, ...](error.__reduce__())
        if getattr(factory, "__self__", None) is type(error) and not hasattr(factory, "__func__"):
            return factory.__name__, args
        if factory is type(error) is _native_base(type(error)) and factory.__module__ != "builtins":
            return _CONSTRUCTOR, args
    return "", ()


def _call_factory(cls: Any, name: str, args: list[Any]) -> Any:
    if name == _CONSTRUCTOR:
        return cls(*args)
    if cls.__module__.startswith("pydantic_core"):
        from graft.values.pydantic_codecs import with_custom_errors

        args[1] = with_custom_errors(args[1])
    return getattr(cls, name)(*args)


def _native_base(cls: Any) -> Any:
    """Return the class, not written in Python, that allocates the instances of a class."""
    while not isinstance(vars(cls).get("__new__"), BuiltinFunctionType):
        cls = cls.__base__
    return cls


def _can_allocate(error: BaseException) -> bool:
    """Return whether an exception without a factory can be rebuilt with its own class."""
    native = _native_base(type(error))
    if native.__module__ == "builtins":
        return True
    for args in ((), _BASE["args"].__get__(error)):
        with suppress(Exception):
            native.__new__(type(error), *args)
            return True
    return False


def _slots(cls: type) -> dict[str, Any]:
    slots: dict[str, Any] = slots_of(cls)
    if issubclass(cls, BaseExceptionGroup):
        return {name: slot for name, slot in slots.items() if slot.__objclass__ is not BaseExceptionGroup}
    if issubclass(cls, OSError):
        return slots | {"characters_written": vars(OSError)["characters_written"]}
    return slots


def _slot_values(error: BaseException) -> dict[str, Any]:
    values = {}
    for name, slot in _slots(type(error)).items():
        with suppress(AttributeError):  # it is not set
            value = slot.__get__(error)
            # A built-in slot that is not set reads as None. Setting it to None would change the message.
            if value is not None or slot.__objclass__.__module__ != "builtins":
                values[name] = value
    return values


def rebuild_graph(stored: Any, decoder: Decoder, seen: SeenClasses) -> BaseException:
    """Return the exception for a stored form. Raises CodecError if one of the classes in it has changed."""
    if type(stored) is str:
        stored = msgspec.json.decode(zlib.decompress(base64.b64decode(stored)))
    builder = _GraphBuilder(msgspec.convert(stored, _Graph), decoder, seen)
    decoder.codecs = {
        "exception": lambda body: builder.instance(body["index"]),
        "unrecorded": lambda body: Unrecorded(*decoder.decode(body["state"])),
        "surrogates": lambda body: "".join(part if type(part) is str else chr(part) for part in body["state"]),
    }
    try:
        return builder.build()
    finally:
        decoder.codecs = {}


class _GraphBuilder:
    """Creates the exceptions of a graph, and only then sets their attributes, which may form cycles."""

    def __init__(self, graph: _Graph, decoder: Decoder, seen: SeenClasses) -> None:
        self._nodes = graph.nodes
        self._decoder = decoder
        self._seen = seen
        self._classes = list(map(self._find_class, graph.classes))
        self._instances: dict[int, BaseException] = {}
        self._raised = [0]  # the exception and the members of its groups, as opposed to causes and the like
        for index in self._raised:
            self._raised += self._nodes[index].members

    def _find_class(self, ancestry: list[Body]) -> Any:
        try:
            cls = self._decoder.class_of(ancestry[0], BaseException)
        except ImportError, LookupError, TypeError:
            cls = _substitute_class(ancestry, self._decoder)
            self._seen.note_class(ancestry[0], cls, is_substitute=True)
        else:
            self._seen.note_class(ancestry[0], cls, is_substitute=False)
        return cls

    def build(self) -> BaseException:
        for index in reversed(range(len(self._nodes))):  # members first, so that deep groups need no recursion
            self.instance(index)
        raised = set(self._raised)
        for index, node in enumerate(self._nodes):
            self._fill(self._instances[index], node, is_raised=index in raised)
        return self._instances[0]

    def instance(self, index: int) -> BaseException:
        if index not in self._instances:
            self._instances[index] = self._create(self._nodes[index])
        return self._instances[index]

    def _create(self, node: _Node) -> Any:
        cls = self._classes[node.cls]
        if node.members:
            members = list(map(self.instance, node.members))
            return BaseExceptionGroup.__new__(cls, self._decoder.decode(node.args[0]), members)
        native = _native_base(cls)
        # The class of an extension module may reject these calls in any way.
        if node.factory:
            try:
                args = self._decoder.decode(node.factory_args)
            except CodecError as problem:
                self._seen.note_placeholder(problem)
            except RecursionError:
                # Its arguments contain the exception itself.
                pass
            else:
                with suppress(Exception):
                    return _call_factory(cls, node.factory, args)
        with suppress(Exception):
            return native.__new__(cls)
        with suppress(Exception):
            return native.__new__(cls, *self._decoder.decode(node.args))
        base = next(base for base in cls.__mro__ if base.__module__ == "builtins")
        return base.__new__(derive_class(class_reference(cls), (base,)))

    def _fill(self, error: BaseException, node: _Node, *, is_raised: bool) -> None:
        def decode(stored: Any, subject: str) -> Any:
            try:
                return self._decoder.decode(stored)
            except CodecError as problem:
                # A cause that the flow may never look at must not park it in a process that lacks a library.
                if is_raised or isinstance(problem, ClassChanged):
                    raise
                self._seen.note_placeholder(problem)
                return Unrecorded(f"{subject} of {type(error).__name__} is a value of a missing class")

        args = node.group_args if node.members else node.args
        if args is not None:
            _BASE["args"].__set__(error, tuple(decode(arg, "an argument") for arg in args))
        vars(error).update({name: decode(value, f"`{name}`") for name, value in node.fields.items()})
        slots = _slots(type(error))
        for name, stored in node.slots.items():
            value = decode(stored, f"`{name}`")
            if name not in slots:
                vars(error)[name] = value
                continue
            with suppress(AttributeError, TypeError):  # a slot of an extension's class may be read-only
                slots[name].__set__(error, value)
        if node.message is not None and type(error) in rebuilt_classes:
            vars(error)[MESSAGE] = self._decoder.decode(node.message)
        if node.frames:
            vars(error)[FRAMES] = node.frames
        if isinstance(error, asyncio.CancelledError):
            vars(error)[IS_REBUILT] = True
        if node.cause is not None:
            _BASE["__cause__"].__set__(error, self._instances[node.cause])
        if node.context is not None:
            _BASE["__context__"].__set__(error, self._instances[node.context])
        _BASE["__suppress_context__"].__set__(error, node.suppresses_context)


def _substitute_class(ancestry: list[Body], decoder: Decoder) -> Any:
    """Return a class with the name of one that this process cannot have, derived from the ancestors that it has."""
    bases: list[type] = []
    for ancestor in ancestry[1:]:
        with suppress(ImportError, LookupError, TypeError):
            cls = decoder.class_of(ancestor, BaseException)
            if not any(issubclass(base, cls) for base in bases):
                bases.append(cls)
    try:
        return derive_class(ancestry[0]["type"].partition("@")[0], tuple(bases), ancestry[0].get("class", ""))
    except Exception:  # its `__init_subclass__` may raise anything
        return bases[0]
