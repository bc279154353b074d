"""Find the parts of a value that its JSON form and a parameter's annotation would not restore."""

from __future__ import annotations

import inspect
import typing
from collections.abc import Iterator
from enum import Enum, EnumType
from functools import lru_cache
from typing import Any, Final, NamedTuple

from graft.plan.python_types import (
    DICTS,
    bound_annotations,
    class_kind,
    field_annotations,
    is_model,
    is_zoned,
    unwrap_annotation,
)
from graft.usercode.structuring import UNIONS
from graft.values.classes import qualified_name
from graft.values.hints import ALWAYS_EXACT, SCALARS, is_lossy

MAX_ANNOTATIONS: Final = 1000
"""Bounds the parts of a generic class that contains itself with other arguments."""


class Loss(NamedTuple):
    """A part at `path`, such as `.rows[0]`. If `is_untyped`, it arrives in its JSON form even with a hint."""

    path: str
    value: Any
    is_untyped: bool

    def describe(self) -> str:
        if type(self.value) is dict:
            return "has keys that are not strings"
        return f"has the type {type(self.value).__name__}" + " with a time zone" * is_zoned(self.value)


def is_untyped(annotation: Any) -> bool:
    """Return whether an annotation leaves the type open, so that the JSON form applies."""
    return isinstance(annotation, str) or unwrap_annotation(annotation) in (Any, object, inspect.Parameter.empty)


def members_of(annotation: Any) -> list[Any]:
    """Return the alternatives of an annotation, except None."""
    annotation = unwrap_annotation(annotation)
    if typing.get_origin(annotation) not in UNIONS:
        return [] if annotation is type(None) else [annotation]
    return [member for part in typing.get_args(annotation) for member in members_of(part)]


def class_of(annotation: Any) -> Any:
    cls = typing.get_origin(annotation) or annotation
    return dict if typing.is_typeddict(cls) else cls


def accepting_member(annotation: Any, cls: type) -> Any | None:
    """Return the alternative of an annotation that accepts instances of `cls` as they are, or None.

    An enum that is a `str` or an `int` is passed to such a parameter as its value.
    """
    members = sorted(members_of(annotation), key=lambda member: class_of(member) is not cls)
    return next((member for member in members if _accepts(class_of(member), cls)), None)


@lru_cache(maxsize=1024)
def _accepts(declared: Any, cls: type) -> bool:
    if not isinstance(declared, type) or declared in SCALARS:
        return declared is cls or isinstance(declared, typing.TypeVar)
    try:  # a reloaded module, or a task sent by value, has its own copies of classes
        return qualified_name(declared) in map(qualified_name, cls.__mro__) or issubclass(cls, declared)
    except TypeError:  # a protocol that cannot be checked
        return True


def narrowed(member: Any, cls: type) -> Any:
    """Return the annotation for an instance of `cls` that `member` accepts."""
    if class_of(member) is cls or field_annotations(cls) is not None:
        return member if class_of(member) is cls else cls
    args = typing.get_args(member)
    return cls if not args else tuple[args[0], ...] if cls is tuple else cls[args]  # type: ignore[index,valid-type]


def part_annotation(member: Any, key: Any) -> Any:
    """Return the annotation of a field, an item or a dict's value."""
    cls, args = typing.get_origin(member) or member, typing.get_args(member)
    if isinstance(cls, type) and (fields := bound_annotations(member)) is not None:
        return fields.get([*fields][key] if issubclass(cls, tuple) and type(key) is int else key, Any)
    if cls is tuple and args and ... not in args:
        return args[key] if type(key) is int and key < len(args) else Any
    if isinstance(cls, type) and class_kind(cls) == "dict":
        return args[1] if len(args) == 2 else Any
    return args[0] if args else Any


def find_losses(value: Any, annotation: Any, path: str = "") -> list[Loss]:
    """Return what a parameter would not get back. Converting a value to another type is not a loss."""
    return [loss._replace(path=path + loss.path) for loss in _Slot(annotation).losses(value)]


class _Match(NamedTuple):
    """How a slot treats the instances of a class: the alternative that accepts them, and the slots of their parts."""

    member: Any
    is_certain: bool  # the annotation restores the class
    slots: dict[Any, _Slot]


class _Slot:
    """A position in an annotation. It inspects the annotation once for each class, as a list may have many items."""

    def __init__(self, annotation: Any) -> None:
        self._annotation, self._is_untyped = annotation, is_untyped(annotation)
        self._matches: dict[type, _Match | None] = {}

    def losses(self, value: Any) -> list[Loss]:
        """Return the losses of a value in this position, and those of its parts."""
        cls: Any = type(value)
        if cls not in self._matches:
            self._matches[cls] = self._match(cls)
        if (match := self._matches[cls]) is None:
            return []
        member, is_certain, slots = match
        is_lost = not is_certain or (_loses_keys(value, member) if cls in DICTS else is_lossy(value))
        losses = [Loss("", value, self._is_untyped)] if is_lost else []
        if not (is_lost and self._is_untyped):  # Without an annotation, the loss of the whole covers its parts.
            has_fields = cls is tuple or field_annotations(cls) is not None or typing.is_typeddict(member)
            for key, part in _parts(value):
                if type(part) not in SCALARS:
                    name = key if has_fields else None  # The items of a list or a dict share one slot.
                    slot = slots.get(name) or slots.setdefault(name, _Slot(part_annotation(member, name)))
                    for loss in slot.losses(part):
                        step = f".{key}" if isinstance(key, str) else f"[{key!r}]"
                        losses.append(loss._replace(path=step + loss.path))
        return losses

    def _match(self, cls: type) -> _Match | None:
        if cls in SCALARS or class_kind(cls) == "Any" or is_model(cls):
            return None
        if self._is_untyped:
            return _Match(cls, cls in (list, dict), {})
        if (member := accepting_member(self._annotation, cls)) is None:
            return None
        is_named = class_of(member) is cls or (class_kind(cls) == "Path" and member.__name__ == "Path")
        is_certain = cls in (list, dict) or (is_named and len(members_of(self._annotation)) == 1)
        if is_certain and cls in ALWAYS_EXACT:
            return None
        return _Match(member if field_annotations(cls) is None else narrowed(member, cls), is_certain, {})


def literal_loss(name: str, value: Any, annotation: Any, *, is_whole: bool = True) -> str:
    """Describe what the parameter `name` would lose of a value in a plan, which has no hints, or return "".

    Unless `is_whole`, any part of the value may become any part of the argument.
    """
    if not is_untyped(annotation):
        for loss in find_losses(value, annotation) if is_whole else _part_losses(value, _nested(annotation)):
            if type(loss.value) is not tuple:  # a common way to write a constant list
                subject = f"`{name}{loss.path}`" if is_whole else f"a value that may reach `{name}`"
                return f"{subject} {loss.describe()}, but a value in a flow is stored in its JSON form"
    return ""


def _nested(annotation: Any) -> list[Any]:
    """Return an annotation and those of all its parts, except the untyped ones."""
    annotations = [annotation]
    for outer in annotations:
        for member in members_of(outer):
            fields = isinstance(class_of(member), type) and bound_annotations(member)
            parts = fields.values() if fields else typing.get_args(member)
            annotations += [part for part in parts if not is_untyped(part) and part not in annotations]
        if len(annotations) > MAX_ANNOTATIONS:
            break
    return annotations


def _part_losses(value: Any, annotations: list[Any]) -> Iterator[Loss]:
    """Yield the losses of the outermost parts of a value that one of the annotations accepts."""
    cls: Any = type(value)
    is_container = cls in (list, tuple) or (cls is dict and all(type(key) is str for key in value))
    accepting = [] if is_container else [part for part in annotations if accepting_member(part, cls) is not None]
    for annotation in accepting:
        yield from find_losses(value, annotation)
    for _, part in _parts(value) if cls is dict or not (accepting or is_model(cls)) else ():
        if type(part) not in SCALARS:
            yield from _part_losses(part, annotations)


def ambiguous_parts(annotation: Any, seen: tuple[Any, ...] = ()) -> list[str]:
    """Return the parts of an annotation that accept several types, and so rely on hints."""
    members = members_of(annotation)
    if is_untyped(annotation) or not members or annotation in seen:
        return []
    cls = class_of(members[0])
    is_base = isinstance(cls, typing.TypeVar) or inspect.isabstract(cls) or getattr(cls, "_is_protocol", False)
    is_enum_base = isinstance(cls, EnumType) and not cls.__members__
    ambiguous = [str(annotation)] if len(members) > 1 or is_base or is_enum_base else []
    for member in members:
        origin = typing.get_origin(member) or member
        fields = field_annotations(origin) if isinstance(origin, type) and not is_model(origin) else None
        for part in (fields or {}).values() or typing.get_args(member):
            ambiguous += ambiguous_parts(part, (*seen, annotation)) if origin is not typing.Literal else ()
    return ambiguous


def key_annotation(member: Any) -> Any:
    return str if typing.is_typeddict(member) else next(iter(typing.get_args(member)), Any)


def _loses_keys(table: dict[Any, Any], member: Any) -> bool:
    if all(type(key) is str for key in table):
        return False
    annotation = key_annotation(member)
    is_vague = is_untyped(annotation) or len(members_of(annotation)) > 1
    return is_vague or any(map(_Slot(annotation).losses, table))


def _parts(value: Any) -> Any:
    if isinstance(value, Enum):
        return ()
    if isinstance(value, DICTS):
        return value.items()
    if isinstance(value, (list, tuple, set, frozenset)):
        return enumerate(value)
    return [(name, getattr(value, name, None)) for name in field_annotations(value.__class__) or ()]
