"""Find the parts of a value that its JSON form and a parameter's annotation would not restore."""

from __future__ import annotations

import inspect
import typing
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from functools import lru_cache
from typing import Any, NamedTuple

from graft.plan.python_classes import class_kind, field_annotations, field_values, is_model, is_zoned, unwrap_annotation
from graft.targets.structuring import UNIONS, bound_annotations
from graft.values.classes import qualified_name
from graft.values.hints import SCALARS, is_lossy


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
    if isinstance(cls, type) and field_annotations(cls) is not None:
        fields = bound_annotations(member)
        return fields.get([*fields][key] if issubclass(cls, tuple) and type(key) is int else key, Any)
    if cls is tuple and args and ... not in args:
        return args[key] if type(key) is int and key < len(args) else Any
    if isinstance(cls, type) and class_kind(cls) == "dict":
        return args[1] if len(args) == 2 else Any
    return args[0] if args else Any


def find_losses(value: Any, annotation: Any, path: str = "") -> Iterator[Loss]:
    """Yield what a parameter would not get back. Converting a value to another type is not a loss."""
    cls = type(value)
    if cls in SCALARS or class_kind(cls) == "Any" or is_model(cls):
        return
    if is_untyped(annotation):
        if cls not in (list, dict) or (cls is dict and not all(type(key) is str for key in value)):
            yield Loss(path, value, True)
            return
        member = cls
    elif (member := accepting_member(annotation, cls)) is None:
        return
    else:
        is_named = class_of(member) is cls or (class_kind(cls) == "Path" and member.__name__ == "Path")
        is_certain = cls in (list, dict) or (is_named and len(members_of(annotation)) == 1)
        if not is_certain or is_lossy(value) or (cls is dict and _loses_keys(value, member)):
            yield Loss(path, value, False)
        member = narrowed(member, cls) if field_annotations(cls) is not None else member
    for key, part in _parts(value):
        if type(part) not in SCALARS:
            step = f".{key}" if isinstance(key, str) else f"[{key!r}]"
            yield from find_losses(part, part_annotation(member, key), path + step)


def literal_loss(name: str, value: Any, annotation: Any) -> str:
    """Describe what the parameter `name` would lose of a value in a plan, which has no hints, or return ""."""
    if not is_untyped(annotation):
        with suppress(RecursionError):  # reported when the plan is written
            for loss in find_losses(value, annotation):
                if type(loss.value) is not tuple:  # a common way to write a constant list
                    return f"`{name}{loss.path}` {loss.describe()}, but a value in a flow is stored in its JSON form"
    return ""


def key_annotation(member: Any) -> Any:
    return str if typing.is_typeddict(member) else next(iter(typing.get_args(member)), Any)


def _loses_keys(table: dict[Any, Any], member: Any) -> bool:
    annotation = key_annotation(member)
    is_vague = is_untyped(annotation) or len(members_of(annotation)) > 1
    return any(type(key) is not str and (is_vague or any(find_losses(key, annotation))) for key in table)


def _parts(value: Any) -> Any:
    if isinstance(value, Enum):
        return ()
    if isinstance(value, dict):
        return value.items()
    return enumerate(value) if isinstance(value, (list, tuple, set, frozenset)) else field_values(value).items()
