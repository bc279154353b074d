"""Sets that iterate in the same order in every process.

The order of a built-in set depends on the hashes of its members, and the hash of a string differs between processes.
A flow that iterates over a recorded set would therefore pair its members with other results when it is replayed. No
built-in set can be made to keep an order, so an async flow receives a subclass wherever the order could vary.
"""

from __future__ import annotations

import copy
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import msgspec

from graft.plan.python_types import field_annotations, is_model
from graft.values.encoding import Encoder
from graft.values.registry import CodecError

_OPERATIONS: Final = (
    *("union", "intersection", "difference", "symmetric_difference", "copy"),
    *("__or__", "__and__", "__sub__", "__xor__", "__ror__", "__rand__", "__rsub__", "__rxor__"),
)


def _members(members: Any) -> list[Any]:
    """Return the members of a set in no particular order."""
    return list(set.__iter__(members) if isinstance(members, set) else frozenset.__iter__(members))


def _sort_key(member: Any) -> tuple[int, Any]:
    """Return a key that orders any members, whatever their types."""
    if type(member) is int:
        return 0, member
    if type(member) is str:
        return 1, member
    try:
        return 2, repr(Encoder(None).exact(member))
    except CodecError:
        return 3, repr(member)


def _iterate(self: Any) -> Iterator[Any]:
    """Yield the recorded members in their recorded order, and then the others in sorted order."""
    members = _members(self)
    recorded = sorted((member for member in members if member in self._ranks), key=self._ranks.__getitem__)
    added = sorted((member for member in members if member not in self._ranks), key=_sort_key)
    return iter(recorded + added)


def _represent(self: Any) -> str:
    name = type(self).__name__
    if not self:
        return f"{name}()"
    text = f"{{{', '.join(map(repr, self))}}}"
    return text if isinstance(self, set) else f"{name}({text})"


class StableSet(set[Any]):
    """A `set` whose order does not depend on hashes. So are the results of its operations."""

    _ranks: dict[Any, int] = {}  # noqa: RUF012 - it is replaced, and never changed
    _to_pop: tuple[Any, ...] | list[Any] = ()  # in reverse order; sorting for each `pop` would take quadratic time
    __iter__ = _iterate
    __repr__ = _represent

    def pop(self) -> Any:
        while self:
            if not isinstance(self._to_pop, list) or not self._to_pop:
                self._to_pop = list(self)[::-1]
            member = self._to_pop.pop()
            if member in self:
                self.remove(member)
                return member
        return super().pop()

    def __copy__(self) -> Any:
        return self.copy()


class StableFrozenSet(frozenset[Any]):
    """A `frozenset` whose order does not depend on hashes. So are the results of its operations."""

    _ranks: dict[Any, int] = {}  # noqa: RUF012 - it is replaced, and never changed
    __iter__ = _iterate
    __repr__ = _represent


BUILT_IN_SETS: Final[dict[type, type]] = {StableSet: set, StableFrozenSet: frozenset}
"""The class that each stable set stands for, and is stored as."""


def _stable(members: Any, ranks: dict[Any, int]) -> Any:
    result = StableSet(members) if isinstance(members, set) else StableFrozenSet(members)
    result._ranks = ranks
    return result


def _keeping_order(operation: Callable[..., Any]) -> Callable[..., Any]:
    def method(self: Any, *others: Any) -> Any:
        result = operation(self, *others)
        return result if result is NotImplemented else _stable(result, self._ranks)

    return method


for _class, _built_in in BUILT_IN_SETS.items():
    _class.__name__ = _built_in.__name__
    for _name in _OPERATIONS:
        setattr(_class, _name, _keeping_order(getattr(_built_in, _name)))


def _has_stable_hash(member: Any) -> bool:
    if type(member) in (tuple, frozenset):
        return all(map(_has_stable_hash, member))
    return type(member) in (int, bool, float) and member == member  # NaN is hashed by its address


def stable_set(cls: type, members: Iterable[Any]) -> Any:
    """Return a `set` or a `frozenset` whose order depends only on that of `members`."""
    members = list(members)
    if all(map(_has_stable_hash, members)):
        return cls(members)
    return _stable(cls(members), {member: rank for rank, member in enumerate(members)})


def with_stable_sets(value: Any) -> Any:
    """Return an equal value in which all sets are stable. Only the containers around a set are copied."""
    cls = BUILT_IN_SETS.get(type(value), type(value))
    if cls in (str, int, float, bool, type(None)):
        return value
    if cls in (set, frozenset):
        return stable_set(cls, sorted(map(with_stable_sets, _members(value)), key=_sort_key))
    changed = {key: stable for key, part in _parts(value) if (stable := with_stable_sets(part)) is not part}
    if not changed:
        return value
    if isinstance(value, tuple):
        return tuple.__new__(cls, [changed.get(index, part) for index, part in enumerate(value)])
    value = copy.copy(value)
    for key, part in changed.items():
        if isinstance(value, (dict, list, deque)):
            value[key] = part
        elif isinstance(value, msgspec.Struct):
            msgspec.structs.force_setattr(value, key, part)
        else:
            object.__setattr__(value, key, part)
    return value


def _parts(value: Any) -> Iterable[tuple[Any, Any]]:
    cls: Any = type(value)
    if isinstance(value, dict):
        return value.items()
    if isinstance(value, (list, deque)) or cls is tuple:
        return enumerate(value)
    if is_model(cls):
        return list(vars(value).items())
    names = field_annotations(cls) or ()
    if names and isinstance(value, tuple):
        return enumerate(value)
    return [(name, getattr(value, name, None)) for name in names]
