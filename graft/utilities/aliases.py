"""Backward-compatible aliases for renamed arguments and members."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any, ClassVar, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])


def renamed_argument(old: str, new: str) -> Callable[[F], F]:
    """Make a function, or a class's constructor, accept the keyword `old` as an alias of `new`."""

    def decorate(target: Any) -> Any:
        if isinstance(target, type):
            cast(Any, target).__init__ = decorate(vars(target)["__init__"])
            return target

        @functools.wraps(target)
        def call(*args: Any, **kwargs: Any) -> Any:
            if old in kwargs:  # takes precedence, because `attrs.evolve` always passes the new name too
                kwargs[new] = kwargs.pop(old)
            return target(*args, **kwargs)

        return call

    return decorate


class FormerName:
    """A descriptor that forwards to the member `name`.

    Args:
        name: The member's current name.
        method: Its implementation in the descriptor's class, or None for an instance attribute. Looking a method up
            on the instance instead would make an override call itself through `super()`.
    """

    def __init__(self, name: str, method: Any) -> None:
        self._name = name
        self._method = method

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        if instance is None:
            return self._method or self
        if self._method is None or self._name in vars(instance):
            return getattr(instance, self._name)
        return self._method.__get__(instance, owner)

    def __set__(self, instance: object, value: object) -> None:
        setattr(instance, self._name, value)

    def __delete__(self, instance: object) -> None:
        delattr(instance, self._name)


class RenamedMembers:
    """A base class whose subclasses keep the former names of their members, hidden from `dir` and from editors.

    Under its former name, a member can still be read, assigned on an instance, and overridden in a subclass.
    `dir` of the class still lists it: hiding that takes a metaclass, which could conflict with that of a subclass.
    """

    _former_names: ClassVar[Mapping[str, str]] = {}
    """The current name of each former one."""

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        for former, current in cls._former_names.items():
            nearest = next((vars(base) for base in cls.__mro__ if vars(base).keys() & {former, current}), vars(cls))
            if former not in nearest:
                setattr(cls, former, FormerName(current, nearest.get(current)))
            elif current not in nearest and not isinstance(nearest[former], FormerName):
                # Graft calls the current name, so that has to lead to the override.
                setattr(cls, current, nearest[former])

    def __dir__(self) -> list[str]:
        return [name for name in super().__dir__() if name not in self._former_names]
