"""Observation of the project files that Python steps access.

An audit hook sees what Python opens, lists and imports, whichever library does it. `os.stat` has no audit event, so it
is wrapped. Uncached steps are observed too, because they may import a module or fill a memo that a cached step uses
(see `graft.worker.cache.retained_reads`). Forks, spawned processes and pool workers report to their step through a
journal file.

An audit hook cannot be removed, and slows every call of `id()`. So it is installed only once a flow needs it.

Native code that opens a file by itself is invisible. So is a subprocess, for which its command line stands in.
"""

from __future__ import annotations

import functools
import marshal
import os
import stat
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from types import FrameType
from typing import Any, Final, Literal

from attrs import define

from graft.targets.source_tracking import is_project_code
from graft.worker.cache.file_references import SYSTEM_DIRECTORIES, TOOL_DIRECTORIES, TOOL_MARKERS
from graft.worker.python.current_step import calling_step
from graft.worker.python.import_hooks import when_imported

Kind = Literal["read", "list", "probe", "use", "write", "append", "mkdir"]
"""A `probe` is a call of `stat`. A `use` is by native code or a subprocess, which may read or write the file."""

State = tuple[int, ...] | frozenset[str] | None
"""The names in a listing, or else the metadata of a file. It is empty unless the file is regular; None if missing."""

Accesses = dict[tuple[Kind, str], State]
"""The state of each path at its first access of each kind."""

Journals = Sequence[tuple[tuple[str, ...], str]]
"""The `roots` and the `journal` of each step that another process works for."""

_CALLERS: Final = frozenset({"graft.targets.functions", "graft.worker.python.current_step"})
"""Graft's modules that call a user's function, which may be a library function such as `Path.read_text`."""
_WRAPPERS: Final = frozenset(
    {"graft.targets.source_tracking", "graft.worker.logs.descriptors", "graft.worker.processes.hooks"}
)
"""Graft's modules that wrap the functions which users call."""
_IGNORED: Final = ("graft.", "graft_dsl.", "importlib.metadata", "importlib_metadata", "linecache")
_IMPORT_FUNCTIONS: Final = frozenset({"_find_spec", "get_code"})


@define(eq=False)
class Holder:
    """A project module, or a task that was sent by value, with the file accesses that its variables may reflect."""

    base: str  # the directory of the flow that loaded it, ending in "/"
    importer: str | None  # the file whose code imported it; None if Graft did
    accesses: Accesses
    variables: dict[str, Any] | None = None  # of a module, once it has been looked up
    fingerprint: object = None  # of its state when it was last examined
    is_hidden: bool | None = None  # reading the source does not reveal that it is imported


modules: Final[dict[str, Holder]] = {}
"""The project modules that steps have imported, by file."""

running: Final[dict[object, Observer]] = {}
"""The observers of the running steps, by `PythonStep`."""

_package_directories: tuple[str, ...] = ()  # of `modules` outside the project, such as editable installs
_job_observers: list[Observer] = []
_stat: Final = os.stat


class Observer:
    """The accesses of one attempt. `roots` are its project directories, starting with the flow's; each ends in "/".

    Only cached steps have a `journal`. `before_access` is called before the step can have seen a file's content.
    """

    def __init__(self, roots: tuple[str, ...], journal: str, pid: int) -> None:
        self.roots, self.journal, self.pid = roots, journal, pid
        self.accesses: Accesses = {}
        self.is_outdated = False  # the modules that it uses have been unloaded
        self.before_access: Callable[[], None] = lambda: None

    def record(self, kind: Kind, name: str, importing: Holder | None = None) -> None:
        """Record an access, as that of a module if one is being imported."""
        path = os.path.realpath(name) if os.pardir in name else os.path.abspath(name)
        is_inside = f"{path}/".startswith(self.roots + _package_directories) or name.startswith(self.roots)
        if not (is_inside or not os.path.isabs(name)) or _is_excluded(path, self.roots):
            return
        is_child = os.getpid() != self.pid
        accesses = self.accesses if importing is None or is_child else importing.accesses
        if (kind, path) in accesses or (kind in ("read", "probe") and ("write", path) in accesses):
            return
        if kind in ("write", "append", "mkdir"):
            accesses.pop(("probe", path), None)
        elif kind == "probe" and (path.endswith(".py") or ("mkdir", path) in accesses or ("append", path) in accesses):
            return
        if accesses is self.accesses and not is_child:
            self.before_access()
        accesses[kind, path] = state = state_of(kind, path)
        if is_child and self.journal:
            descriptor = os.open(self.journal, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
            try:
                os.write(descriptor, marshal.dumps(((kind, path), state)))
            finally:
                os.close(descriptor)

    def read_journal(self) -> None:
        """Add the accesses of child processes, and remove the journal."""
        with suppress(OSError, EOFError, ValueError), open(self.journal, "rb") as journal:
            os.unlink(self.journal)
            while True:
                self.accesses.setdefault(*marshal.load(journal))


def state_of(kind: str, path: str) -> State:
    try:
        if kind == "list":
            return frozenset(os.listdir(path)) - TOOL_DIRECTORIES
        status = _stat(path)
    except (OSError, ValueError):
        return frozenset() if kind == "list" else None
    is_regular = stat.S_ISREG(status.st_mode)
    return (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns) if is_regular else ()


def _is_excluded(path: str, roots: tuple[str, ...]) -> bool:
    """Return whether a path belongs to the system, the user's settings, an installed package or a tool."""
    foreign = (*SYSTEM_DIRECTORIES, os.path.expanduser("~/."))
    is_foreign = path.startswith(foreign) and not any(
        root.startswith(foreign) and path.startswith(root) for root in roots
    )
    return is_foreign or (f"{path}/" not in roots and _is_in_tool_directory(os.path.dirname(path), roots))


@functools.lru_cache(maxsize=4096)
def _is_in_tool_directory(directory: str, roots: tuple[str, ...]) -> bool:
    parent, name = os.path.split(directory)
    if not name or f"{directory}/" in roots:
        return False
    return (
        name in TOOL_DIRECTORIES
        or name in ("site-packages", "dist-packages")
        or any(all(os.access(f"{directory}/{marker}", os.F_OK) for marker in markers) for markers in TOOL_MARKERS)
        or _is_in_tool_directory(parent, roots)
    )


# Attribution


def _observers() -> list[Observer]:
    """Return the observer of the calling step. A thread or fork that no running step owns may work for any of them."""
    if _job_observers:
        return _job_observers
    if (observer := running.get(step := calling_step())) is not None:
        return [observer]
    is_loop = step is None and threading.current_thread() is threading.main_thread()
    return [observer for observer in list(running.values()) if not is_loop or observer.pid != os.getpid()]


def current_journals() -> Journals:
    """Return the journals of the cached steps that the caller may work for."""
    return [(observer.roots, observer.journal) for observer in _observers() if observer.journal]


def _stack(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _caller(start: FrameType) -> str | None:
    """Return the nearest project file on the stack, "" if there is none, or None if the access is Graft's own."""
    for frame in _stack(start):
        module, file = str(frame.f_globals.get("__name__")), frame.f_code.co_filename
        if file in modules or module == "__main__":  # the latter includes tasks that were sent by value
            return file
        if module in _CALLERS or frame.f_code is observe_job.__code__:
            break
        if frame.f_code.co_name in _IMPORT_FUNCTIONS or (module.startswith(_IGNORED) and module not in _WRAPPERS):
            return None
    return ""


def _record(frame: FrameType, kind: Kind, name: Any) -> None:
    if not isinstance(name, int) and (observers := _observers()) and _caller(frame) is not None:
        imports = (outer.f_code.co_filename for outer in _stack(frame) if outer.f_code.co_name == "<module>")
        importing = next(filter(None, map(modules.get, imports)), None)
        for observer in observers:
            observer.record(kind, os.fsdecode(name or "."), importing)


# Audit events


def _on_open(frame: FrameType, name: Any, _mode: object, flags: int) -> None:
    if flags & (os.O_TRUNC | os.O_EXCL):
        _record(frame, "write", name)
    else:
        _record(frame, "append" if flags & os.O_WRONLY else "read", name)


def _on_connect(frame: FrameType, database: Any) -> None:
    name = os.fsdecode(database)
    name = name.removeprefix("file:").partition("?")[0] if name.startswith("file:") else name
    for suffix in ("", "-wal") if name not in ("", ":memory:") else ():
        _record(frame, "use", name + suffix)


def _on_command(frame: FrameType, _program: object, arguments: Any, directory: Any, _variables: object) -> None:
    if not current_journals() or _caller(frame) is None:
        return
    from graft.plan.actions import ExecAction
    from graft.worker.cache.command_files import CommandFiles

    fields = {"argv": list(map(os.fsdecode, arguments))}
    command = CommandFiles(ExecAction(("list",)), fields, Path(os.fsdecode(directory or ".")).absolute(), os.environ)
    for reference in command.references:
        for name in reference.directories():
            _record(frame, "list", name)
        for name in [*reference.files()] or [str(reference.path)]:
            _record(frame, "write" if reference.role == "output" else "use", name)


def _on_execute(frame: FrameType, code: Any) -> None:
    global _package_directories
    file = code.co_filename
    if code.co_name != "<module>" or not is_project_module(file):
        return
    for observer in _observers():
        file = os.path.abspath(file)
        if (state := state_of("read", file)) is None:
            return
        if observer.pid != os.getpid():
            observer.record("read", file)
        # Functions from an earlier import may still be in use, so its accesses remain.
        holder = modules.setdefault(file, Holder(observer.roots[0], _caller(frame), {("read", file): state}))
        holder.variables = None
        if not file.startswith(observer.roots + _package_directories):
            _package_directories += (os.path.join(os.path.dirname(file), ""),)


def is_project_module(file: str) -> bool:
    """Return whether `file` is Python source that is neither installed nor Graft's."""
    own = tuple(f"{sys.modules[name].__path__[0]}/" for name in ("graft", "graft_dsl") if name in sys.modules)
    return file.endswith(".py") and is_project_code(file) and not file.startswith(own)


_HANDLERS: Final[dict[str, Callable[..., None]]] = {
    "open": _on_open,
    "os.listdir": lambda frame, name: _record(frame, "list", name),
    "os.scandir": lambda frame, name: _record(frame, "list", name),
    "os.mkdir": lambda frame, name, *_: _record(frame, "mkdir", name),
    "os.rename": lambda frame, _source, target, *_: _record(frame, "write", target),
    "sqlite3.connect": _on_connect,
    "subprocess.Popen": _on_command,
    "os.system": lambda frame, command: _on_command(frame, None, ["sh", "-c", command], None, None),
    "exec": _on_execute,
}


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in _HANDLERS and (running or _job_observers):
        with suppress(OSError, ValueError, TypeError, AttributeError):  # the operation reports invalid arguments
            _HANDLERS[event](sys._getframe(1), *arguments)


class _ObservedStat:
    """A replacement for `os.stat`. Like a built-in function, it does not become a method in a class."""

    def __call__(self, path: Any, **options: Any) -> os.stat_result:
        if running or _job_observers:
            with suppress(OSError, ValueError, TypeError):
                _record(sys._getframe(1), "probe", path)
        return _stat(path, **options)

    def __reduce__(self) -> str:
        return "stat"


@functools.cache
def install_hooks() -> None:
    """Start observing, for the life of this process."""
    sys.addaudithook(_audit)
    observed = functools.update_wrapper(_ObservedStat(), _stat)
    observed.__module__ = "os"
    for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        if _stat in functions:
            functions.add(observed)
    os.stat = observed
    when_imported("multiprocessing.process", _patch_process)


# Other processes


def _patch_process(module: Any) -> None:
    """Observe the processes of `multiprocessing` and loky. Unless they are forks, they do not inherit the hooks."""
    original = module.BaseProcess.start

    @functools.wraps(original)
    def start(process: Any) -> None:
        if not (journals := current_journals()):
            original(process)
            return
        custom = vars(process).get("run")
        process.run = functools.partial(_run_process, journals, process, custom)
        try:
            original(process)
        finally:
            _restore_run(process, custom)

    module.BaseProcess.start = start


def _restore_run(process: Any, custom: object) -> None:
    del process.run
    if custom is not None:
        process.run = custom


def _run_process(journals: Journals, process: Any, custom: object) -> None:
    _restore_run(process, custom)
    observe_job(journals, process.run)


def observe_job(journals: Journals, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call `function` in a child process, and report its accesses to the steps that it works for."""
    global _job_observers
    install_hooks()
    previous, _job_observers = _job_observers, [Observer(roots, journal, pid=0) for roots, journal in journals]
    try:
        return function(*args, **kwargs)
    finally:
        _job_observers = previous
