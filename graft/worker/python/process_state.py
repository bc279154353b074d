"""Restoration of process-wide state, such as the working directory, after a Python step.

Changes made at import time persist, because a module is imported only once. Concurrent steps still share this state;
those that cannot should use `executor = "process"`. In a shared host they belong to different runs, so there the
changes that would give another run a wrong result are refused.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import locale
import logging
import os
import resource
import signal
import socket
import sys
import time
import traceback
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from graft.usercode.source_tracking import is_project_code
from graft.worker.python.current_step import calling_step

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGALRM)  # the signals that stop Graft

# The C function is ten times faster than `signal.getsignal`, which attempts an enum lookup.
_handler_of: Callable[[int], Any] = getattr(sys.modules.get("_signal"), "getsignal", signal.getsignal)

# The same applies to `locale.setlocale`.
_locale_of: Callable[[int], str] = getattr(sys.modules.get("_locale"), "setlocale", locale.setlocale)

LIMITS = (resource.RLIMIT_NOFILE, resource.RLIMIT_AS, resource.RLIMIT_FSIZE, resource.RLIMIT_CPU)


def _directory() -> str | None:
    try:
        return os.getcwd()
    except OSError:  # it was removed
        return None


def _umask() -> int:
    """Read the umask. That requires setting it, so set the last known value, which is rarely wrong."""
    global _last_umask
    current = os.umask(_last_umask)
    if current != _last_umask:
        os.umask(current)
        _last_umask = current
    return current


_last_umask = 0o077


def _set_directory(before: str | None) -> None:
    if before is not None:
        os.chdir(before)


def copy_environment() -> dict[bytes, bytes]:
    """Return the environment as bytes, a hundred times faster than copying `os.environ`."""
    inner: dict[bytes, bytes] | None = getattr(os.environ, "_data", None)
    return dict(os.environb) if inner is None else inner.copy()


def _set_variables(before: dict[bytes, bytes]) -> None:
    for name in os.environb.keys() - before.keys():
        del os.environb[name]
    for name, value in before.items():
        if os.environb.get(name) != value:
            os.environb[name] = value
    time.tzset()  # libc and `time` cache TZ


def _signals() -> tuple[Any, ...]:
    return tuple(map(_handler_of, SIGNALS))


def _set_signals(before: tuple[Any, ...]) -> None:
    for number, handler in zip(SIGNALS, before, strict=True):
        if handler is not None and _handler_of(number) != handler:
            signal.signal(number, handler)


def _logging() -> tuple[int, int, tuple[logging.Handler, ...]]:
    return logging.root.manager.disable, logging.root.level, tuple(logging.root.handlers)


def _set_logging(before: tuple[int, int, tuple[logging.Handler, ...]]) -> None:
    logging.disable(before[0])
    logging.root.setLevel(before[1])
    logging.root.handlers[:] = before[2]


def _limits() -> tuple[tuple[int, int], ...]:
    return tuple(map(resource.getrlimit, LIMITS))


def _set_limits(before: tuple[tuple[int, int], ...]) -> None:
    for number, limit in zip(LIMITS, before, strict=True):
        if resource.getrlimit(number) != limit:
            resource.setrlimit(number, limit)


def _set_import_path(before: tuple[str, ...]) -> None:
    sys.path[:] = before


def _set_filters(before: tuple[Any, ...]) -> None:
    with warnings.catch_warnings():  # leaving the block tells the interpreter that the filters changed
        pass
    warnings.filters[:] = before  # type: ignore[index]


ACCESSORS: tuple[tuple[str, Callable[[], Any], Callable[[Any], object]], ...] = (
    ("environment variables", copy_environment, _set_variables),
    ("working directory", _directory, _set_directory),
    ("umask", _umask, os.umask),
    ("signal handlers", _signals, _set_signals),
    ("locale", lambda: _locale_of(locale.LC_ALL), lambda before: locale.setlocale(locale.LC_ALL, before)),
    ("root logger", _logging, _set_logging),
    ("warning filters", lambda: tuple(warnings.filters), _set_filters),
    ("import path", lambda: tuple(sys.path), _set_import_path),
    ("resource limits", _limits, _set_limits),
    ("recursion limit", sys.getrecursionlimit, sys.setrecursionlimit),
    ("switch interval", sys.getswitchinterval, sys.setswitchinterval),
    ("default socket timeout", socket.getdefaulttimeout, socket.setdefaulttimeout),
    ("garbage collector", gc.isenabled, lambda before: gc.enable() if before else gc.disable()),
)
"""The name, getter and setter of each piece of state."""

_GETTERS: Final = tuple(get for _, get, _ in ACCESSORS)


def _snapshot() -> list[Any]:
    """Snapshot the process state. This runs after every step, so it must be fast."""
    return [get() for get in _GETTERS]


_NULL_CONTEXT: Final = contextlib.nullcontext()


class ProcessState:
    """The baseline process state, captured by the first step after the worker was idle."""

    def __init__(self) -> None:
        self._baseline: list[Any] = []  # empty until captured
        self._imported: set[tuple[str, Path]] = set()

    def importing(self, target: str, base: Path) -> contextlib.AbstractContextManager[None]:
        """Return a context for importing a target, in which state changes become part of the baseline."""
        is_known = not self._baseline or (target, base) in self._imported
        return _NULL_CONTEXT if is_known else self._first_import(target, base)

    @contextlib.contextmanager
    def _first_import(self, target: str, base: Path) -> Iterator[None]:
        before = _snapshot()
        try:
            yield
        finally:
            self._imported.add((target, base))
            self._adopt(before)

    def _adopt(self, before: list[Any]) -> None:
        for index, now in enumerate(_snapshot()):
            if now == before[index]:
                continue
            if isinstance(now, dict):
                removed = before[index].keys() - now.keys()
                new = {name: value for name, value in now.items() if before[index].get(name) != value}
                self._baseline[index] = {k: v for k, v in self._baseline[index].items() if k not in removed} | new
            else:
                self._baseline[index] = now

    def forget_imports(self) -> None:
        """Reset the import tracking after modules have been unloaded."""
        self._imported.clear()

    def capture(self) -> None:
        """Capture the baseline, after the import and before the step. Must be paired with `restore`."""
        if not self._baseline:
            self._baseline = _snapshot()

    def reset(self) -> None:
        """Drop the baseline while the worker is idle, so that changes by other code persist."""
        self._baseline = []

    def restore(self) -> list[str]:
        """Restore the baseline, and return the names of the items that had changed."""
        changed: list[str] = []
        current = _snapshot()
        if current == self._baseline:
            return changed
        for (name, _, setter), now, baseline in zip(ACCESSORS, current, self._baseline, strict=True):
            if now != baseline:
                with contextlib.suppress(OSError, ValueError, locale.Error, RecursionError):
                    setter(baseline)
                    if setter is not _set_logging or now[:2] != baseline[:2]:  # `logging.info()` adds a handler
                        changed.append(name)
        return changed


@functools.cache
def guard_shared_state() -> None:
    """Keep the steps of a shared host from changing the working directory or the environment variables."""
    for name in ("chdir", "fchdir"):
        setattr(os, name, _guard(getattr(os, name), _check_directory))
    for name in ("putenv", "unsetenv"):  # `os.environ` calls these
        setattr(os, name, _guard(getattr(os, name), _check_variable))


def _guard(function: Callable[..., None], check: Callable[..., None]) -> Callable[..., None]:
    @functools.wraps(function)
    def call(*arguments: Any, **options: Any) -> None:
        step = calling_step()
        if step is not None and step.shares_host and step.pid == os.getpid():  # a fork has its own state
            check(*arguments, *options.values())
        function(*arguments, **options)

    return call


def _check_directory(path: Any) -> None:
    if not os.path.samestat(os.stat(path), os.stat(".")):
        raise _refusal("change the working directory", "use absolute paths, or `cwd=` for a subprocess")


def _check_variable(name: str | bytes, value: str | bytes | None = None) -> None:
    """Refuse a change by the flow's code. Imports and installed libraries set the same variables for every run."""
    if os.environb.get(os.fsencode(name)) == (None if value is None else os.fsencode(value)):
        return
    frames = [frame for frame, _ in traceback.walk_stack(sys._getframe(2))]
    packages = [frame.f_globals.get("__name__", "").partition(".")[0] for frame in frames]
    caller = next((index for index, package in enumerate(packages) if package not in sys.stdlib_module_names), None)
    if caller is None or "importlib" in packages or packages[caller] == "graft":
        return
    if is_project_code(frames[caller].f_code.co_filename):
        alternative = "set it at the top of the module, pass the value as an argument, or use `env=` for a subprocess"
        raise _refusal(f"change the environment variable {os.fsdecode(name)}", alternative)


def _refusal(change: str, alternative: str) -> RuntimeError:
    return RuntimeError(
        f'with `hosts = "shared"` a step cannot {change}, because other runs use the same process: {alternative}; '
        'a synchronous function can also have `executor = "process"`'
    )
