"""Detection of the changes that an inline step or an agent's tool makes to the variables of its flow.

A replay returns the step's recorded result without running it. A flow that relies on such a change works until
its first crash or long wait, and then continues with the earlier value. Graft cannot record the change, since the
objects need not be storable, and cannot refuse it, since the flow may never read them again. So the step warns.

Only the user's data is compared: containers, and the public attributes of the project's own classes. The objects of
libraries and private attributes hold connections, memos and counters, which change in every call.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import is_dataclass
from functools import partial
from itertools import chain, islice
from types import FunctionType, MemberDescriptorType, MethodType, SimpleNamespace
from typing import Any, Final

from graft.async_flows.captures import assigned_variables
from graft.usercode.source_tracking import is_project_code
from graft.worker.attempt import RunningAttempt
from graft.worker.python.current_step import running_step
from graft.worker.python.typed_values import warn_once

MAX_OBJECTS: Final = 2000
"""The most objects of one variable that are compared, nearest first."""

_SCALARS: Final = (str, bytes, int, float, bool, type(None))
_COLLECTIONS: Final = (list, tuple, set, deque)
_ADVICE: Final = (
    "a replay does not run the step again, so its changes are lost after a crash or a long wait; "
    "return the value and assign it in the flow, or for an agent, in a tool with `durable=False`"
)

Readers = Mapping[str, Callable[[], object]]
"""A function that returns the current value of each variable, by its name."""


@contextmanager
def warn_of_changes(variables: Readers) -> Iterator[None]:
    """Give the running step a warning if the block changes one of the variables."""
    before = {name: _snapshot(read) for name, read in variables.items()}
    try:
        yield
    finally:
        changed = [f"`{name}`" for name, read in variables.items() if _differ(before[name], _snapshot(read))]
        step = running_step()
        if changed and step is not None and isinstance(step.attempt, RunningAttempt):
            warn_once(step.attempt, f"{', '.join(changed)} changed while the step ran: {_ADVICE}")


def captured_variables(function: object) -> Readers:
    """Return the variables that a closure, a bound method or a `partial` shares with the code that has created it."""
    if isinstance(function, MethodType):
        return {"self": _constant(function.__self__)}
    if isinstance(function, partial):
        arguments = {f"args[{index}]": value for index, value in enumerate(function.args)} | function.keywords
        return {**captured_variables(function.func), **{name: _constant(value) for name, value in arguments.items()}}
    if not isinstance(function, FunctionType):
        return {}
    code = function.__code__
    names = reversed(code.co_varnames[: code.co_argcount])
    defaults = dict(zip(names, reversed(function.__defaults__ or ()), strict=False)) | (function.__kwdefaults__ or {})
    variables = {name: _constant(value) for name, value in defaults.items()}
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        if name in assigned_variables(code):
            variables[name] = partial(getattr, cell, "cell_contents")
        else:
            # The flow itself may assign this variable meanwhile, or may not have bound it yet.
            with suppress(ValueError):
                variables[name] = _constant(cell.cell_contents)
    return variables


def fields_of(value: object) -> object:
    """Return the fields of a dataclass, so that they are compared even if a library defines it, or else `value`."""
    return _public_attributes(value) if is_dataclass(type(value)) else value


def _constant(value: object) -> Callable[[], object]:
    return lambda: value


def _snapshot(read: Callable[[], object]) -> list[object]:
    """Return the scalars and opaque objects that a variable reaches, and the types of the objects that hold them."""
    snapshot: list[object] = []
    # The variable may be unbound, or another thread may be resizing a container. Either counts as a state of its own.
    with suppress(ValueError, RuntimeError):
        objects = [read()]
        seen = set[int]()
        for value in objects:
            parts = _parts(value)
            snapshot.append(value if parts is None else type(value))
            if parts is not None and id(value) not in seen:
                seen.add(id(value))
                objects.extend(islice(parts, MAX_OBJECTS - len(objects)))
    return snapshot


def _differ(before: list[object], after: list[object]) -> bool:
    return len(before) != len(after) or not all(map(_is_same, before, after, strict=False))


def _is_same(old: object, new: object) -> bool:
    return old is new or (type(old) is type(new) and type(old) in _SCALARS and old == new)


def _parts(value: Any) -> Iterator[object] | None:
    """Return the length and the contents of an object, or None if it is opaque. This runs none of the user's code."""
    cls = type(value)
    if cls in _SCALARS:
        return None
    if issubclass(cls, dict):
        return chain([dict.__len__(value)], chain.from_iterable(dict.items(value)))
    base: Any = next((base for base in _COLLECTIONS if issubclass(cls, base)), None)
    if base is not None:
        return chain([base.__len__(value)], base.__iter__(value))
    if cls is SimpleNamespace or _is_project_class(cls):
        return _parts(_public_attributes(value))
    return None


def _is_project_class(cls: type) -> bool:
    package = str(cls.__module__).partition(".")[0]
    if package in sys.stdlib_module_names or package in ("graft", "graft_dsl"):
        return False
    # A class that was sent by value has no module here.
    file = getattr(sys.modules.get(cls.__module__), "__file__", None)
    return package == "__main__" or file is None or is_project_code(file)


def _public_attributes(value: object) -> dict[str, object]:
    attributes: dict[str, object] = {}
    with suppress(AttributeError):
        attributes |= object.__getattribute__(value, "__dict__")
    for cls in type(value).__mro__:
        for name, member in vars(cls).items():
            if type(member) is MemberDescriptorType:
                # Reading an empty slot raises.
                with suppress(AttributeError):
                    attributes[name] = member.__get__(value)
    return {name: part for name, part in attributes.items() if not str(name).startswith("_")}
