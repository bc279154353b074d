"""Control over what an async flow must not depend on: clocks, random numbers and the variables of modules.

Reading a clock is no bug in itself, since the flow may only log the time. So the sources are replaced rather than
forbidden, and a replay gets other values. Every value derives from the seed, which makes a finding reproducible. It is
recorded by source line, so that a further replay can vary a single line to find the one that matters.

Real tasks get the same replacements, with values from their `TaskSources`.
"""

from __future__ import annotations

import ctypes
import gc
import os
import random
import sys
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from datetime import UTC, date, datetime
from functools import cache
from types import FrameType, ModuleType
from typing import Any, Final, NamedTuple, Protocol

from graft.async_flows import current as current_flow
from graft.sim.patches import Replacement, patched
from graft.sim.rng import stream

CLOCK: Final = "use `graft.now()`"
RANDOM: Final = "use `graft.random()` or `random.Random(graft.random())`"
UNIQUE: Final = "use `graft.uuid4()`"
DELAYS_SECONDS: Final = (2, 3_600, 86_400, 7 * 86_400, 800 * 86_400)  # the limits of the time until a replay
TICK_SECONDS: Final = 0.001  # between two readings of a clock
MAX_ITEMS: Final = 10_000  # in a collection that is watched
MAX_DEPTH: Final = 3
_REAL_TIME_PACKAGES: Final = ("graft", "asyncio", "trio", "anyio", "concurrent", "multiprocessing", "subprocess")
_CACHED_FUNCTION: Final = type(cache(int))
_STATEFUL: Final = ("seed", "getstate", "setstate")


class Read(NamedTuple):
    """A line of a flow that calls a nondeterministic function."""

    line: str
    source: str
    fix: str


class Readings:
    """The values that one execution reads: a time, or the seed of a random number.

    The first execution has no `original`. A replay repeats its values, except for the reads in `varied`, or for all
    reads if that is None.
    """

    def __init__(
        self,
        seed: int,
        now: float,
        original: dict[Read, list[float]] | None = None,
        varied: Container[Read] | None = (),
    ) -> None:
        self.values: dict[Read, list[float]] = {}
        self.now, self._seed = now, seed
        self._original, self._varied = original or {}, varied

    def delay(self) -> None:
        """Move the clock to the time of a replay."""
        rng = stream(self._seed, "delay")
        self.now += 1 + rng.random() * rng.choice(DELAYS_SECONDS)

    def draw(self, read: Read) -> float:
        values, original = self.values.setdefault(read, []), self._original.get(read, ())
        if self._varied is not None and read not in self._varied and len(values) < len(original):
            values.append(original[len(values)])
        elif read.fix == CLOCK:
            self.now += TICK_SECONDS
            values.append(self.now)
        else:
            values.append(stream(self._seed, read.line, read.source, len(values)).random())
        return values[-1]


class TaskSources(Protocol):
    def now(self) -> float: ...
    def seed(self) -> int: ...
    def sleep(self, seconds: float) -> None: ...


task_sources: Final[ContextVar[TaskSources | None]] = ContextVar("task_sources", default=None)
_thread: Final = threading.local()


def _sources_of(caller: FrameType) -> TaskSources | None:
    """Return the sources of the current task, unless the caller really waits for the time that it measures."""
    sources = task_sources.get()
    return None if sources is None or _package_of(caller) in _REAL_TIME_PACKAGES else sources


def _package_of(frame: FrameType) -> str:
    name: str = frame.f_globals.get("__name__", "")
    return name.partition(".")[0]


def _substitute(source: str, fix: str, real: Any, simulate: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that calls `simulate(value, …)` for the code of a flow or a task, and otherwise `real`."""
    is_seeded = source.startswith("random.")  # for a task, which may also seed that generator itself

    def substitute(*args: Any, **kwargs: Any) -> Any:
        readings, execution = getattr(_thread, "readings", None), current_flow.running.get()
        caller = _package_of(sys._getframe(1))
        if readings is None or execution is None or caller in ("graft", "logging"):
            if is_seeded or (sources := _sources_of(sys._getframe(1))) is None:
                return real(*args, **kwargs)
            return simulate(sources.now() if fix == CLOCK else sources.seed(), *args, **kwargs)
        described = ("uuid.uuid4()", UNIQUE) if caller == "uuid" else (source, fix)
        return simulate(readings.draw(Read(execution.user_line(), *described)), *args, **kwargs)

    return substitute


def _function_sources() -> Iterator[tuple[Any, str, str, Callable[..., Any]]]:
    for name in ("time", "monotonic", "perf_counter"):
        yield time, name, CLOCK, float
        yield time, f"{name}_ns", CLOCK, lambda now: int(now * 1e9)
    for name in random.__all__:
        if isinstance(getattr(getattr(random, name), "__self__", None), random.Random) and name not in _STATEFUL:
            yield random, name, RANDOM, lambda seed, *args, _=name, **kw: getattr(random.Random(seed), _)(*args, **kw)
    for owner, name in ((os, "urandom"), (random, "_urandom")):
        yield owner, name, RANDOM, lambda seed, size: random.Random(seed).randbytes(size)


_FUNCTIONS: Final[list[Replacement]] = [
    (owner, name, _substitute(f"{owner.__name__}.{name}()".replace("random._", "os."), fix, getattr(owner, name), draw))
    for owner, name, fix, draw in _function_sources()
]


def _for_tasks(owner: Any, name: str, simulate: Callable[..., Any]) -> Replacement:
    real = getattr(owner, name)

    def substitute(*args: Any, **kwargs: Any) -> Any:
        sources = _sources_of(sys._getframe(1))
        return real(*args, **kwargs) if sources is None else simulate(sources, real, *args, **kwargs)

    return owner, name, substitute


def _seed(sources: TaskSources, real: Any, rng: random.Random, a: Any = None, version: int = 2) -> None:
    real(rng, sources.seed() if a is None else a, version)


_TASK_FUNCTIONS: Final = [
    _for_tasks(time, "sleep", lambda sources, real, seconds: sources.sleep(seconds)),
    _for_tasks(time, "strftime", lambda sources, real, form, at=None: real(form, at or time.localtime(sources.now()))),
    *(
        _for_tasks(time, name, lambda sources, real, at=None: real(sources.now() if at is None else at))
        for name in ("localtime", "gmtime", "ctime")
    ),
    _for_tasks(random.Random, "seed", _seed),
    _for_tasks(tempfile, "_get_candidate_names", lambda sources, real: vars(tempfile)["_RandomNameSequence"]()),
]
_SUBSTITUTES: Final = {id(getattr(owner, name)): new for owner, name, new in (*_FUNCTIONS, *_TASK_FUNCTIONS)}
_METHODS: Final = [
    (cls, name, classmethod(_substitute(f"{cls.__name__}.{name}()", CLOCK, vars(cls)[name], simulate)))
    for cls, name, simulate in (
        (datetime, "now", lambda now, cls, tz=None: cls.fromtimestamp(now, tz)),
        (datetime, "utcnow", lambda now, cls: cls.fromtimestamp(now, UTC).replace(tzinfo=None)),
        (date, "today", lambda now, cls: cls.fromtimestamp(now)),
    )
]


def _set_builtin_attribute(cls: type, name: str, value: Any) -> None:
    """Change an immutable class. Replacing it with a subclass would alter annotations and the types of values."""
    (namespace,) = gc.get_referents(vars(cls))
    namespace[name] = value
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(cls))


def imported_sources(modules: Iterable[ModuleType]) -> list[Replacement]:
    """Return the replacements for what modules have imported by name, as in `from time import time`."""
    return [
        (module, name, _SUBSTITUTES[id(value)])
        for module in modules
        for name, value in vars(module).items()
        if id(value) in _SUBSTITUTES
    ]


@contextmanager
def _substituted(functions: Iterable[Replacement]) -> Iterator[None]:
    originals = [(cls, name, vars(cls)[name]) for cls, name, _ in _METHODS]
    try:
        for method in _METHODS:
            _set_builtin_attribute(*method)
        with patched((*_FUNCTIONS, *functions)):
            yield
    finally:
        for original in originals:
            _set_builtin_attribute(*original)


@contextmanager
def reading(readings: Readings, imported: list[Replacement]) -> Iterator[None]:
    """Supply the clocks and random numbers of the flow that runs in the block."""
    _thread.readings = readings
    try:
        with _substituted(imported):
            yield
    finally:
        _thread.readings = None


def reading_in_tasks() -> AbstractContextManager[None]:
    """Make the code that has `task_sources` use them within the block."""
    return _substituted(_TASK_FUNCTIONS)


class ModuleState:
    """A snapshot of the variables of modules, including the contents of their collections and of their own objects.

    It also covers the attributes of instances of `library_types`.
    """

    def __init__(self, library_types: tuple[type, ...] = ()) -> None:
        self._library_types = library_types
        self._modules: dict[str, tuple[ModuleType, dict[str, Any]]] = {}
        self._parts: dict[int, tuple[str, Any, list[Any]]] = {}  # by `id`: the variable, the collection, its items

    def add(self, modules: dict[str, ModuleType]) -> None:
        """Take the snapshot of the modules that it does not have yet."""
        for name in modules.keys() - self._modules.keys():
            self._modules[name] = (modules[name], variables := _variables(modules[name]))
            for variable, value in variables.items():
                self._add_part(variable, value, modules, MAX_DEPTH)

    def _add_part(self, variable: str, value: Any, modules: Container[str], depth: int) -> None:
        is_own = type(value).__module__ in modules or type(value) in self._library_types
        if is_own and not isinstance(value, (type, list, set, dict, deque, tuple)):
            value = getattr(value, "__dict__", None)
        if isinstance(value, type) and value.__module__ in modules:
            items = [item for name, item in vars(value).items() if not name.startswith("_")]
        elif type(value) is tuple:
            items = list(value)
        elif isinstance(value, (list, set, dict, deque)) and id(value) not in self._parts and len(value) <= MAX_ITEMS:
            self._parts[id(value)] = (variable, value, items := _items(value))
        else:
            return
        for item in items if depth else ():
            self._add_part(variable, item, modules, depth - 1)

    def exclude(self, other: ModuleState) -> None:
        """Leave out the collections and objects that another snapshot also covers."""
        self._parts = {key: part for key, part in self._parts.items() if key not in other._parts}

    def changed(self) -> list[str]:
        """Return the names of the variables that have changed."""
        names = {variable for variable, part, items in self._parts.values() if not _is_same(_items(part), items)}
        for module, before in self._modules.values():
            after = _variables(module)
            names.update(name for name in after if name not in before or after[name] is not before[name])
        return sorted(names)

    def value(self, name: str) -> Any:
        """Return the current value of one of the `changed` variables."""
        return next(vars(module)[name] for module, _ in self._modules.values() if name in vars(module))

    def restore(self) -> None:
        for module, before in self._modules.values():
            for name in _variables(module).keys() - before.keys():
                delattr(module, name)
            vars(module).update(before)
            for value in before.values():
                if isinstance(value, _CACHED_FUNCTION) and value.__module__ == module.__name__:
                    value.cache_clear()
        for _, part, items in self._parts.values():
            if not _is_same(_items(part), items):
                part.clear()
                if isinstance(part, dict):
                    for key, item in zip(items[::2], items[1::2], strict=True):
                        part[key] = item
                else:
                    (part.update if isinstance(part, set) else part.extend)(items)


def _variables(module: ModuleType) -> dict[str, Any]:
    return {
        name: value
        for name, value in vars(module).items()
        if not (name.startswith("__") or isinstance(value, ModuleType))
    }


def _items(collection: Any) -> list[Any]:
    return [part for item in collection.items() for part in item] if isinstance(collection, dict) else list(collection)


def _is_same(one: list[Any], other: list[Any]) -> bool:
    return list(map(id, one)) == list(map(id, other))
