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
from typing import Any, Final, Literal

from graft.usercode.source_tracking import is_project_code
from graft.worker.python.current_step import INIT_LOCK, PythonStep, calling_step

_DELEGATES: Final = sys.stdlib_module_names | {"dotenv"}
_library_variables: set[tuple[str, str]] = set()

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


def decode_environment() -> dict[str, str]:
    """Return the environment as text. The result is shared, so the caller must not change it."""
    return _decode(tuple(copy_environment().items()))


@functools.lru_cache(maxsize=1)
def _decode(environment: tuple[tuple[bytes, bytes], ...]) -> dict[str, str]:
    return {os.fsdecode(name): os.fsdecode(value) for name, value in environment}


def inherited_environment() -> dict[str, str]:
    """Return the environment without the variables that the libraries of steps have added to it."""
    return {name: value for name, value in decode_environment().items() if (name, value) not in _library_variables}


def _set_variables(before: dict[bytes, bytes]) -> None:
    for name in os.environb.keys() - before.keys():
        del os.environb[name]
    for name, value in before.items():
        if os.environb.get(name) != value:
            os.environb[name] = value
    time.tzset()  # libc and `time` cache TZ


def _with_variable(variables: dict[bytes, bytes], name: bytes, value: bytes | None) -> dict[bytes, bytes]:
    """Return a copy in which a variable has `value`, or is unset if that is None."""
    others = {other: text for other, text in variables.items() if other != name}
    return others if value is None else others | {name: value}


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
"""The name, getter and setter of each piece of state. `ProcessState` relies on the first being the variables."""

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
        self._replaced: dict[tuple[str, bytes], bytes | None] = {}  # earlier values, by importing file and variable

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

    def keep_variable(self, name: bytes, value: bytes | None, module_file: str) -> None:
        """Make an imminent change to a variable part of the baseline. `module_file` is the import that makes it."""
        with INIT_LOCK:
            self._replaced.setdefault((module_file, name), os.environb.get(name))
            if baseline := self._baseline:
                baseline[0] = _with_variable(baseline[0], name, value)

    def undo_imports(self, directory: str) -> None:
        """Revert the variables that the modules below `directory` set, once those have been unloaded."""
        with INIT_LOCK:
            for file, name in [key for key in reversed(self._replaced) if key[0].startswith(f"{directory}/")]:
                value = self._replaced.pop((file, name))
                _set_variables(_with_variable(copy_environment(), name, value))
                if baseline := self._baseline:
                    baseline[0] = _with_variable(baseline[0], name, value)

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
def hook_variables() -> None:
    """Observe changes to environment variables, to keep those that a step's imports make."""
    for name in ("putenv", "unsetenv"):  # `os.environ` calls these
        setattr(os, name, _guard(getattr(os, name), _check_variable))


@functools.cache
def guard_shared_state() -> None:
    """Keep the steps of a shared host from making changes that the steps of other runs would see."""
    for name, check in (("chdir", _check_directory), ("fchdir", _check_directory), ("umask", _check_umask)):
        setattr(os, name, _guard(getattr(os, name), check))
    for manager in (contextlib.redirect_stdout, contextlib.redirect_stderr):
        manager.__enter__ = _guard(manager.__enter__, _check_redirection)  # type: ignore[method-assign]


def _guard(function: Callable[..., Any], check: Callable[..., None]) -> Callable[..., Any]:
    @functools.wraps(function)
    def call(*arguments: Any, **options: Any) -> Any:
        step = calling_step()
        if step is not None and step.pid == os.getpid():  # a fork has its own state
            check(step, *arguments, *options.values())
        return function(*arguments, **options)

    return call


def _origin() -> tuple[Literal["graft", "import", "library", "flow"], str]:
    """Return what kind of code called a guarded function, and the file that is being imported, if any.

    The packages in `_DELEGATES` act for their caller.
    """
    callers = []
    for frame, _ in traceback.walk_stack(sys._getframe(3)):
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if package == "graft":
            break
        if frame.f_code.co_name == "<module>" and "__spec__" in frame.f_globals:
            return "import", frame.f_code.co_filename
        if package not in _DELEGATES:
            callers.append(frame.f_code.co_filename)
    return "graft" if not callers else "flow" if is_project_code(callers[0]) else "library", ""


def _check_directory(step: PythonStep, path: Any) -> None:
    if step.shares_host and not os.path.samestat(os.stat(path), os.stat(".")):
        raise _refusal("change the working directory", "use absolute paths, or `cwd=` for a subprocess")


def _check_umask(step: PythonStep, _: int) -> None:
    if step.shares_host and _origin()[0] == "flow":
        raise _refusal("change the umask", "set the mode of each file, or use `umask=` for a subprocess")


def _check_redirection(step: PythonStep, _: object) -> None:
    if step.shares_host and _origin()[0] == "flow":
        raise _refusal("redirect `sys.stdout` or `sys.stderr`", "pass the stream to the code that writes")


def _check_variable(step: PythonStep, name: str | bytes, value: str | bytes | None = None) -> None:
    """Keep a change that is made only once per process. In a shared host, also keep a library's, and refuse others."""
    name, value = os.fsencode(name), None if value is None else os.fsencode(value)
    origin, module_file = _origin()
    if step.keep_variable and (origin == "import" or (step.shares_host and origin == "library")):
        if value is not None and name not in os.environb and not (module_file and is_project_code(module_file)):
            _library_variables.add((os.fsdecode(name), os.fsdecode(value)))
        step.keep_variable(name, value, module_file)
    elif step.shares_host and origin == "flow" and os.environb.get(name) != value:
        alternative = "set it at the top of the module, pass the value as an argument, or use `env=` for a subprocess"
        raise _refusal(f"change the environment variable {os.fsdecode(name)}", alternative)


def _refusal(change: str, alternative: str) -> RuntimeError:
    return RuntimeError(
        f'with `hosts = "shared"` a step cannot {change}, because other runs use the same process: {alternative}; '
        'a synchronous function can also have `executor = "process"`'
    )
