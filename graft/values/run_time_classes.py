"""The choice of a class for a value whose own was made at run time (`graft.values.class_descriptions`).

A flow may be able to name such a class, as in `except client.exceptions.NoSuchKey`. So if this process has a class with
the same description, the value gets that one. Otherwise it gets a rebuilt class, which no code can name.

A library may make its classes on first use, and thus only after a replay has rebuilt one. `is_outdated` detects that,
and the flow is then replayed once more. What it sees therefore does not depend on what the process had done before.

If a module no longer has the variable or the function that such a class came from, its definition has moved. A class of
another module then matches too, provided that the rest of its description is equal.
"""

from __future__ import annotations

import typing
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

import msgspec

from graft.values.class_descriptions import (
    ClassDescription,
    derive_class,
    description_of,
    parse_description,
    rebuild_class,
    resolve_type,
)
from graft.values.classes import qualified_name, rebuilt_classes, unloaded_classes

MAX_TWINS: Final = 500  # the classes with one description from which an exception's class is derived
MAX_REPLAYS: Final = 8  # that one description causes in a process; a task may make its classes anew at each call

FindClass = Callable[[str, type, str], Any]


class RunTimeClasses:
    """The classes that one coroutine or one decoder has chosen. Equal values get the same one, and stay equal."""

    def __init__(self) -> None:
        self._chosen: dict[str, type] = {}  # by description
        self._parents: dict[str, type] = {}  # the first base of each class that was searched for
        self._moved: set[str] = set()  # the descriptions whose module no longer defines them

    def prefer(self, cls: type) -> None:
        """Choose a class that the flow has used itself."""
        if text := description_of(cls):
            self._chosen[text] = cls

    def find(self, text: str, find_class: FindClass, load_module: Callable[[str], Any]) -> type:
        """Return a class for a description. Raises ImportError or LookupError if a base class is missing."""
        cls = self._chosen.get(text)
        # An exception must match the `except` clauses for all the classes that exist by now.
        if cls is None or issubclass(cls, BaseException):
            cls = self._chosen[text] = self._choose(text, find_class, load_module)
        return cls

    def _choose(self, text: str, find_class: FindClass, load_module: Callable[[str], Any]) -> type:
        description = parse_description(text)
        module = None
        with suppress(ImportError, LookupError):
            module = load_module(description.name.partition(":")[0])
        cls = getattr(module, description.variable, None)
        if isinstance(cls, type) and qualified_name(cls) == description.name:
            return cls
        if _has_moved(description, module):
            self._moved.add(text)
        self._parents[text] = resolve_type(description.bases[0], find_class) if description.bases else typing.Generic
        twins = self._twins(text)
        chosen = self._chosen.get(text)
        if chosen is not None and all(issubclass(chosen, twin) for twin in twins):
            return chosen
        if not twins:
            return rebuild_class(text, lambda base: resolve_type(base, find_class))
        if len(twins) > 1 and issubclass(twins[0], BaseException):
            with suppress(TypeError):  # their slots conflict
                return derive_class(description.name, tuple(reversed(twins)), text)
        return next((twin for twin in reversed(twins) if description_of(twin) == text), twins[-1])

    def _twins(self, text: str) -> list[type]:
        """Return the classes in this process that have a description."""
        parent = self._parents[text]
        parent_text = description_of(parent)
        parents = self._twins(parent_text) if parent_text in self._parents else [parent]
        return _loaded_classes(text, parents, has_moved=text in self._moved)[-MAX_TWINS:]

    def is_outdated(self) -> bool:
        """Return whether a class has been made since, which `find` would have chosen."""
        is_outdated = False
        for text in self._parents:
            chosen = self._chosen.get(text)
            if chosen is None or not (chosen in rebuilt_classes or issubclass(chosen, BaseException)):
                continue
            late = [twin for twin in self._twins(text) if not issubclass(chosen, twin)]
            if late and len(_late_classes(text)) < MAX_REPLAYS:
                _late_classes(text).append(late[-1])
                is_outdated = True
        return is_outdated


@lru_cache(maxsize=1024)
def _late_classes(text: str) -> list[type]:
    """Return the list of the classes that have caused a replay, which keeps them alive for it."""
    return []


def _has_moved(description: ClassDescription, module: Any) -> bool:
    """Return whether the definition of a class is no longer in its module, which is None if it is missing."""
    module_name, _, qualname = description.name.partition(":")
    if description.variable:
        holder = description.variable
    elif "<locals>" in qualname:
        holder = qualname.partition(".")[0]
    else:
        return module is None
    return getattr(getattr(module, holder, None), "__module__", None) != module_name


def _loaded_classes(text: str, parents: list[type], *, has_moved: bool) -> list[type]:
    """Return the subclasses of `parents` that have a description, oldest first. Their methods may differ."""
    expected = _without_code(text, has_moved)
    qualname = expected.name.partition(":")[2]
    siblings: list[type] = []
    for parent in parents:
        siblings += type.__subclasses__(parent)
    namesakes = [cls for cls in siblings if cls.__qualname__ == qualname and cls not in rebuilt_classes]
    if has_moved:
        namesakes = [cls for cls in namesakes if cls not in unloaded_classes]
    described = (cls for cls in dict.fromkeys(namesakes) if description_of(cls))
    return [cls for cls in described if _without_code(description_of(cls), has_moved) == expected]


@lru_cache(maxsize=1024)
def _without_code(text: str, ignores_module: bool) -> ClassDescription:
    description = msgspec.structs.replace(parse_description(text), lost=[], variable="")
    if ignores_module:
        description.name = ":" + description.name.partition(":")[2]
        # Its bases may have moved with it, and the search has started from the first of them.
        description.bases = []
    return description
