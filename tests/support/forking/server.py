"""Usage: `python server.py DIRECTORY PADDING`. Imports Graft, then forks for each client until stdin closes.

Standard output is the listening socket. Each fork has a monitor as its parent, which reports its exit code, and kills
it if the client disappears.
"""

import atexit
import builtins
import ctypes
import faulthandler
import fcntl
import gc
import importlib
import io
import locale
import marshal
import os
import pkgutil
import resource
import runpy
import select
import signal
import socket
import sys
import threading
import time
from contextlib import suppress
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import ModuleType

PRELOADED = """
    graft_dsl graft.use_cases graft.cli graft.client graft.config graft.dispatch graft.member.embedded
    graft.member.server graft.sdk graft.service graft.sim.flow graft.transport graft.worker
    graft.apps graft.async_flows graft.sim.full graft.sim.in_process
    grpclib.client grpclib.server
""".split()  # noqa: SIM905
PRELOADED_FOR_REPLAYS = ["graft.sim.in_process.hash_seeds"]  # This is the only use of the seeds above 1.
NOT_PRELOADED = (
    "trio_asyncio",  # patches asyncio, which the steps of a local run must find unchanged
    "graft.testing.inherited",  # copies the environment
    "graft_dsl.templates",  # this one and the rest are rarely needed
    "graft.member.server.monitoring.otlp",
    "graft.worker.python.trace_context",
)
FLAGS = ("-P", "-u", "-B", "-X", "faulthandler")  # of the interpreter, which a fork can apply
MAX_DESCRIPTORS = 253  # in one message


def preload(name):
    """Import a module and its submodules, except those that need a module in NOT_PRELOADED."""
    with suppress(ImportError):
        for module in pkgutil.iter_modules(getattr(importlib.import_module(name), "__path__", ()), f"{name}."):
            if not module.name.endswith(".__main__"):
                preload(module.name)


def spare_from_teardown(preloaded):
    """Keep modules out of the interpreter's teardown, which would copy all their pages and take longer than a command.

    The modules that a fork has imported itself are finalized as usual.
    """
    for name in preloaded:
        sys.modules.pop(name, None)


def install_launcher(directory):
    """Make forks fork their own children, and return the client's module. A fork may have its own package `tests`."""
    sys.path.append(str(Path(__file__).parents[3]))
    from graft.platform import launcher
    from tests.support.forking import client, forks

    sys.path.pop()
    for name in [name for name in sys.modules if name.partition(".")[0] == "tests"]:
        del sys.modules[name]
    launcher.current = forks.ForkingLauncher(directory)
    return client


def serve():
    """Accept clients. Return only in a monitor, with the connection to its client."""
    with socket.socket(fileno=os.dup(1)) as listener:
        os.dup2(2, 1)
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # reaps the monitors
        while 0 not in select.select([0, listener], [], [])[0]:
            connection, _ = listener.accept()
            if os.fork() == 0:
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                return connection
            connection.close()
    os._exit(0)


class Invocation:
    """The command line of Python: its flags, then `-c CODE`, `-m MODULE` or a script, and the program's arguments."""

    def __init__(self, arguments, variables, directory):
        self.arguments = arguments
        count = next((index for index, argument in enumerate(arguments) if argument not in FLAGS), len(arguments))
        self.flags = arguments[:count]
        self.argv = arguments[count:] or ["-"]
        self.mode = self.argv[0]
        self.program = self.argv.pop(1) if self.mode in ("-c", "-m") else os.path.join(directory, self.mode)

        entries = os.fsdecode(variables.get(b"PYTHONPATH", b"")).split(os.pathsep)
        self.path = [os.path.normpath(os.path.join(directory, entry)) for entry in entries if entry]
        if "-P" not in self.flags:
            first = {"-c": "", "-m": directory}.get(self.mode, os.path.dirname(os.path.realpath(self.program)))
            self.path.insert(0, first)
        self._directory = directory

    def can_fork(self):
        """Return False for other flags, and if the import path has other versions of the modules in this process."""
        if self.mode not in ("-c", "-m") and not os.path.isfile(self.program):
            return False
        for entry in {entry or self._directory for entry in self.path} - set(sys.path):
            for module in pkgutil.iter_modules([entry]):
                if module.name == "sitecustomize" or (module.name in sys.modules and module.name != "__main__"):
                    return False
        return True

    def run(self):
        sys.argv = self.argv
        sys.orig_argv = [sys.executable, *self.arguments]
        sys.path[:] = dict.fromkeys([*self.path, *sys.path])
        sys.path_importer_cache.clear()
        sys.dont_write_bytecode = "-B" in self.flags
        if "faulthandler" in self.flags:
            faulthandler.enable()
        main = sys.modules["__main__"] = ModuleType("__main__")
        main.__builtins__ = builtins
        if self.mode == "-m":
            is_package = hasattr(sys.modules.get(self.program), "__path__")
            # `runpy` warns about a module that is already imported.
            sys.modules.pop(f"{self.program}.__main__" if is_package else self.program, None)
            runpy._run_module_as_main(self.program)
        elif self.mode == "-c":
            exec(compile(self.program, "<string>", "exec"), vars(main))
        else:
            main.__file__ = self.program
            main.__loader__ = SourceFileLoader("__main__", self.program)
            exec(compile(Path(self.program).read_bytes(), self.program, "exec"), vars(main))


def fork_program(connection, ledger):
    """Fork and monitor a program. Return its invocation only in the fork, which then has the client's state."""
    request, descriptors, _, _ = socket.recv_fds(connection, 2 * client.MAX_BYTES, MAX_DESCRIPTORS)
    if not request:  # The client was killed.
        os._exit(0)
    arguments, numbers, variables, directory, *state = marshal.loads(request)
    invocation = Invocation(arguments, variables, directory)
    if not invocation.can_fork():
        connection.send(b"0")
        os._exit(0)
    if (pid := os.fork()) == 0:
        os.setsid()
        reply = adopt_descriptors(dict(zip(numbers, descriptors, strict=True)), connection.detach())
        adopt_state(invocation, variables, directory, *state)
        with suppress(BrokenPipeError):
            os.write(reply, b"%d" % os.getpid())
        os.close(reply)
        return invocation
    try:
        for descriptor in descriptors:
            os.close(descriptor)
        monitor(pid, connection, ledger)
    finally:
        os._exit(0)


def monitor(pid, connection, ledger):
    def kill_when_abandoned():
        with suppress(OSError):
            connection.recv(1)
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)

    threading.Thread(target=kill_when_abandoned).start()
    _, status, usage = os.wait4(pid, 0)
    with suppress(FileNotFoundError):  # The session has ended.
        os.write(os.open(ledger, os.O_WRONLY | os.O_APPEND), b"%.3f\n" % (usage.ru_utime + usage.ru_stime))
    connection.send(b"%d" % os.waitstatus_to_exitcode(status))


def adopt_descriptors(descriptors, connection):
    """Give the descriptors the numbers that they have in the client, and return the new number of `connection`."""

    def move_aside(descriptor):
        moved = fcntl.fcntl(descriptor, fcntl.F_DUPFD, max(descriptors) + 1)
        os.close(descriptor)
        return moved

    connection = move_aside(connection)
    for number, moved in [(number, move_aside(descriptor)) for number, descriptor in descriptors.items()]:
        os.dup2(moved, number)
        os.close(moved)
    return connection


def adopt_state(invocation, variables, directory, umask, limits, stream_errors):
    os.chdir(directory)
    os.umask(umask)
    for limit, values in limits.items():
        resource.setrlimit(limit, values)
    os.environb.clear()  # libc must not point into the memory that `retitle` overwrites
    client.retitle(map(os.fsencode, [sys.executable, *invocation.arguments]), map(b"=".join, variables.items()))
    os.environb.update(variables)
    time.tzset()
    with suppress(locale.Error):
        locale.setlocale(locale.LC_CTYPE, "")
    if correlation := sys.modules.get("graft.observability.correlation"):
        correlation._process_id = os.urandom(6).hex()  # drawn on import
    is_unbuffered = "-u" in invocation.flags or bool(os.environ.get("PYTHONUNBUFFERED"))
    sys.stdin = sys.__stdin__ = open(0, errors=stream_errors, newline="\n", closefd=False)  # noqa: SIM115
    sys.stdout = sys.__stdout__ = open_output(1, stream_errors, is_unbuffered)
    sys.stderr = sys.__stderr__ = open_output(2, "backslashreplace", is_unbuffered)


def open_output(descriptor, errors, is_unbuffered):
    """Open a standard stream with the buffering that Python would give it."""
    binary = open(descriptor, "wb", buffering=0 if is_unbuffered else -1, closefd=False)  # noqa: SIM115
    by_line = not is_unbuffered and (descriptor == 2 or binary.isatty())
    return io.TextIOWrapper(binary, "utf-8", errors, "\n", line_buffering=by_line, write_through=is_unbuffered)


if __name__ == "__main__":
    gc.disable()
    preloaded = {}
    atexit.register(spare_from_teardown, preloaded)  # The first handler runs last.
    client = install_launcher(sys.argv[1])
    sys.modules.update(dict.fromkeys(NOT_PRELOADED))  # None makes an import fail
    for name in PRELOADED if os.environ["PYTHONHASHSEED"] in ("random", "1") else PRELOADED_FOR_REPLAYS:
        preload(name)
    for name in NOT_PRELOADED:
        del sys.modules[name]
    preloaded |= {name: module for name, module in sys.modules.items() if name not in ("sys", "builtins", "__main__")}
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(preloaded))  # It is never freed.
    gc.freeze()  # a collection would copy the pages that forks share
    gc.enable()
    fork_program(serve(), os.path.join(sys.argv[1], client.LEDGER)).run()
