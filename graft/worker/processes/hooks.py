"""Hooks that track the subprocesses of Python steps, so that they are terminated with the step.

Commands are children of the process supervisor, but the subprocesses of all Python steps are children of this process.
To attribute them, the first Python step wraps Python's process creation functions. For the current step, the wrappers:

- start each program in a new session, so that its group can be found and Ctrl-C does not reach it;
- add the step's tag to its environment, so that the supervisor can find daemons and clean up if Graft is killed;
- record its PID, through a pipe if it was started by a fork.

Except in a fork, `os._exit` in a step acts like `sys.exit`, instead of taking down every other step.

We rejected an audit hook: it runs before the process exists, cannot change the environment, cannot be removed, and
fires for every `open` and `import`.

Processes started by C code are not tracked. A child of multiprocessing's fork server is, but its own children end with
Graft instead of the step. A fork without `exec` has no tag, so the supervisor is given its PID. For the workers of
process pools, see `graft.worker.pools`.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import os
import sys
import threading
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any, NoReturn

from graft.worker.logs.streams import descriptor_of
from graft.worker.processes.fork_signals import reset_signals_in_forks
from graft.worker.processes.process_table import TAG
from graft.worker.processes.step_processes import StepProcesses
from graft.worker.processes.supervisor_client import START_LOCK
from graft.worker.python.current_step import (
    INIT_LOCK,
    PythonStep,
    calling_step,
    mark_thread,
    running_step,
    thread_owner,
)
from graft.worker.python.import_hooks import when_imported
from graft.worker.python.process_state import copy_environment

RESOURCE_TRACKERS = (b"multiprocessing.resource_tracker", b"loky.backend.resource_tracker")
"""Process-wide helpers that must not be killed: they remove leaked semaphores and files after Graft exits."""
FORK_SERVER = b"multiprocessing.forkserver"
LOKY_WORKER = b"loky.backend.popen_loky_posix"

_SET_VARIABLES = """
import os, time
for name in os.environb.keys() - variables.keys() - {tag}:
    del os.environb[name]
os.environb.update(variables)
time.tzset()
"""

# Arguments of `_posixsubprocess.fork_exec`, by position
_ARGV, _ENVIRONMENT, _STDOUT, _STDERR, _SETSID, _GROUP, _PREEXEC = 0, 5, 9, 11, 15, 16, 21


def owning_step() -> PythonStep | None:
    """Return the current step, if any. Raises PermissionError in the abandoned thread of a stopped step."""
    step = running_step()
    if step is None:
        step = thread_owner()
        return None if step is None or step.is_finished else step
    if step.app_worker is not None:
        return None
    if step.is_finished:
        raise PermissionError(errno.EPERM, "the step was stopped and can no longer start processes")
    return step


def processes_of(step: PythonStep) -> StepProcesses:
    """Return the record of a step's subprocesses, creating it on first use."""
    if step.processes is None:
        with INIT_LOCK:
            if step.processes is None:
                step.processes = StepProcesses(step.supervisor.new_tag())
                step.supervisor.watch()
    return step.processes


def hook_processes() -> None:
    """Install the wrappers, once per process. Code outside steps is unaffected."""
    import _posixsubprocess
    import subprocess

    _posixsubprocess.fork_exec = subprocess._fork_exec = _wrap_fork_exec(_posixsubprocess.fork_exec)  # type: ignore[attr-defined]
    os.posix_spawn = _wrap_spawn(os.posix_spawn)
    os.posix_spawnp = _wrap_spawn(os.posix_spawnp)
    os.system = _wrap_system(os.system)  # type: ignore[assignment]
    os.fork = _wrap_fork(os.fork)
    os.forkpty = _wrap_fork(os.forkpty)
    os._exit = _wrap_exit(os._exit, os.getpid())  # type: ignore[assignment]
    threading.Thread.start = _wrap_thread_start(threading.Thread.start)  # type: ignore[method-assign, assignment]
    when_imported("multiprocessing.popen_forkserver", _patch_fork_server)
    reset_signals_in_forks()
    os.register_at_fork(before=_before_fork, after_in_parent=_release, after_in_child=_after_fork)


def _wrap_fork_exec(fork_exec: Callable[..., int]) -> Callable[..., int]:
    """Wrap the function behind `subprocess`, so that a step's programs get its variables, its tag and a session."""

    @functools.wraps(fork_exec)
    def start(*arguments: Any) -> int:
        step = owning_step()
        command = b"" if step is None else b" ".join(map(os.fsencode, arguments[_ARGV]))
        if step is None or any(tracker in command for tracker in RESOURCE_TRACKERS):
            return fork_exec(*arguments)
        processes = processes_of(step)
        patched = list(arguments)
        if FORK_SERVER in command:  # it serves all steps
            processes = StepProcesses(step.supervisor.new_tag())
        elif LOKY_WORKER in command and step.is_called:  # loky has no option to redirect output
            patched[_STDOUT], patched[_STDERR] = descriptor_of(step, "out"), descriptor_of(step, "err")
        elif step.shares_host and b"multiprocessing" not in command:  # or it would write to the log of another run
            for position, stream in ((_STDOUT, "out"), (_STDERR, "err")):
                if patched[position] < 0:
                    patched[position] = descriptor_of(step, stream)
        environment = patched[_ENVIRONMENT]
        if environment is None:
            environment = [name + b"=" + value for name, value in copy_environment().items()]
        environment = [*step.variables, *environment]
        patched[_ENVIRONMENT] = [
            *(entry for entry in environment if not entry.startswith(_TAG_PREFIX)),
            _tag(processes),
        ]
        # The common `preexec_fn=os.setsid` would fail in a session leader.
        patched[_SETSID] = patched[_SETSID] or (patched[_PREEXEC] is None and patched[_GROUP] < 0)
        pid = fork_exec(*patched)
        processes.add(pid)
        return pid

    return start


def _wrap_spawn(spawn: Callable[..., int]) -> Callable[..., int]:
    @functools.wraps(spawn)
    def start(path: Any, argv: Any, env: Mapping[Any, Any] | None, /, **options: Any) -> int:
        step = owning_step()
        if step is None:
            return spawn(path, argv, env, **options)
        processes = processes_of(step)
        inherited = copy_environment() if env is None else env
        environment = {name: value for name, value in inherited.items() if os.fsencode(name) != TAG.encode()}
        if step.shares_host:  # these come first, so the caller's redirections override them
            pipes = [(os.POSIX_SPAWN_DUP2, descriptor_of(step, name), fd) for fd, name in ((1, "out"), (2, "err"))]
            options["file_actions"] = [*pipes, *(options.get("file_actions") or ())]
        tagged = functools.partial(spawn, path, argv, {**environment, TAG: processes.tag}, **options)
        try:
            pid = tagged() if "setpgroup" in options else tagged(setsid=True)
        except NotImplementedError:  # conda's Python lacks `setsid` here; clean-up needs only a process group
            pid = tagged(setpgroup=0)
        processes.add(pid)
        return pid

    return start


def _wrap_system(system: Callable[[Any], int]) -> Callable[[Any], int]:
    @functools.wraps(system)
    def run(command: Any) -> int:
        step = owning_step()
        if step is None:
            return system(command)
        if step.shares_host:  # or it would write to the log of another run
            import subprocess

            code = subprocess.call(command, shell=True)
            return code << 8 if code >= 0 else -code  # a wait status
        tag = processes_of(step).tag  # needs no shell quoting
        return system(b"export %s=%s; %s" % (TAG.encode(), tag.encode(), os.fsencode(command)))

    return run


def _wrap_fork(fork: Callable[[], Any]) -> Callable[[], Any]:
    """Record forks in the parent too, because the child may not be scheduled until the step has finished."""

    @functools.wraps(fork)
    def start() -> Any:
        step = owning_step()
        result: Any = fork()
        pid = result[0] if isinstance(result, tuple) else result  # `forkpty` returns (pid, fd)
        if pid and step is not None:
            processes_of(step).add(pid)
            if step.pid == os.getpid():
                step.supervisor.watch_fork(pid)
        return result

    return start


def _patch_fork_server(module: Any) -> None:
    """Record the processes that `multiprocessing` starts by default, and give them the present variables.

    They are the children of its server, which has the variables of the step that started it.
    """
    initialize = module.Popen.__init__
    spawn = module.spawn

    def start(popen: Any, process: Any) -> None:
        step = owning_step()
        initialize(popen, process)
        if step is not None:
            processes_of(step).add(popen.pid)

    def prepare(name: str) -> dict[str, Any]:
        return {"graft_variables": _Variables(), **spawn.get_preparation_data(name)}

    module.Popen.__init__ = start
    module.spawn = SimpleNamespace(get_preparation_data=prepare)


class _Variables:
    """An object whose unpickling sets a child's variables, before that imports anything, including Graft."""

    def __reduce__(self) -> tuple[object, ...]:
        step = owning_step()
        variables = copy_environment()
        for entry in step.variables if step else ():
            name, _, value = entry.partition(b"=")
            variables[name] = value
        variables.pop(TAG.encode(), None)  # The child keeps the server's.
        return exec, (_SET_VARIABLES, {"variables": variables, "tag": TAG.encode()})


def _wrap_exit(real_exit: Callable[[int], NoReturn], process: int) -> Callable[[int], NoReturn]:
    @functools.wraps(real_exit)
    def end(status: int) -> NoReturn:
        if os.getpid() == process and calling_step() is not None:
            raise SystemExit(status)
        real_exit(status)

    return end


def _wrap_thread_start(start: Callable[[threading.Thread], None]) -> Callable[[threading.Thread], None]:
    @functools.wraps(start)
    def begin(thread: threading.Thread) -> None:
        sys.audit("graft.start_thread")  # for the guards of async flows
        if not thread.name.startswith("Trio thread"):  # Trio reuses these threads for other steps
            mark_thread(thread)
        start(thread)

    return begin


_TAG_PREFIX = TAG.encode() + b"="


def _tag(processes: StepProcesses) -> bytes:
    return _TAG_PREFIX + processes.tag.encode()


def _before_fork() -> None:
    START_LOCK.acquire()
    INIT_LOCK.acquire()
    with contextlib.suppress(PermissionError):
        step = owning_step()
        if step is not None:
            processes_of(step).expect_fork()


def _release() -> None:
    INIT_LOCK.release()
    START_LOCK.release()


def _after_fork() -> None:
    _release()
    with contextlib.suppress(PermissionError):
        step = owning_step()
        if step is not None and step.processes is not None:
            os.environ[TAG] = step.processes.tag
            step.processes.add(os.getpid())
