"""Executor types: the built-in ones, and plug-ins from the entry point group `graft.executors`."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final, Protocol, cast

import attrs

from graft.errors import InvalidConfig

if TYPE_CHECKING:
    from importlib.metadata import EntryPoint

    from graft.executors.context import ExecutorContext
    from graft.executors.interface import Executor

GROUP: Final = "graft.executors"
CHEAPEST: Final = "cheapest"
RESERVED: Final = ("dask", "kubernetes", "slurm")  # built in since plug-ins exist
BUILT_IN: Final = (CHEAPEST, *RESERVED)  # modules of this package


class ExecutorType(Protocol):
    """The module that implements a type. `Settings` is an attrs class with the type's own keys.

    It may also define `check(settings, context)`, which raises InvalidConfig if a library, program or store that the
    executor needs is missing. Graft calls it before a run starts. It must not connect to anything.
    """

    Settings: type[Any]

    def open_executor(self, settings: Any, context: ExecutorContext) -> AbstractAsyncContextManager[Executor]:
        """Return a context manager for the connection. Jobs outlive it."""


def type_names() -> list[str]:
    """Return the names of all types, without loading any."""
    return sorted({*BUILT_IN, *_plugins()})


def is_built_in(name: str) -> bool:
    """Return whether `name` selects a built-in type. A plug-in keeps a name that a later release has also chosen."""
    if name in RESERVED:
        return True
    return name in BUILT_IN and name not in _plugins()


def load_type(name: str) -> ExecutorType:
    """Import a type. Raises InvalidConfig if it is unknown or broken."""
    if is_built_in(name):
        return cast(ExecutorType, import_module(f"{__package__}.{name}"))
    entry = _plugins().get(name)
    if entry is None:
        raise InvalidConfig(f"unknown executor type {name!r}", hint=f"expected one of {', '.join(type_names())}")
    plugin = f"the executor plug-in `{name}` ({entry.value})"
    try:
        loaded = entry.load()
    except Exception as error:
        raise InvalidConfig(f"{plugin} cannot be loaded: {error!r}") from error
    if not attrs.has(getattr(loaded, "Settings", object)) or not hasattr(loaded, "open_executor"):
        raise InvalidConfig(f"{plugin} must define an attrs class `Settings` and a function `open_executor`")
    return cast(ExecutorType, loaded)


def _plugins() -> dict[str, EntryPoint]:
    from importlib.metadata import entry_points  # slow to import

    return {entry.name: entry for entry in entry_points(group=GROUP)}
