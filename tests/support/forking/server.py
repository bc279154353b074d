"""Usage: `python server.py SOCKET PADDING`. Imports Graft, then forks a command for each client until stdin closes.

Each command has a monitor as its parent, which reports its exit code, and kills it if the client disappears.
"""

import gc
import importlib
import io
import locale
import marshal
import os
import pkgutil
import resource
import select
import signal
import socket
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

PRELOADED = """
    graft_dsl graft.use_cases graft.cli graft.client graft.config graft.dispatch graft.member.embedded
    graft.member.server graft.sdk graft.service graft.sim.flow graft.transport graft.worker
    grpclib.client grpclib.server
""".split()  # noqa: SIM905
NOT_PRELOADED = (
    "trio_asyncio",  # patches asyncio, which the steps of a local run must find unchanged
    "graft_dsl.templates",  # this one and the rest are rarely needed
    "graft.member.server.monitoring.otlp",
    "graft.worker.python.trace_context",
)


def preload(name):
    """Import a module and its submodules, except those that need a module in NOT_PRELOADED."""
    with suppress(ImportError):
        for module in pkgutil.iter_modules(getattr(importlib.import_module(name), "__path__", ()), f"{name}."):
            if not module.name.endswith(".__main__"):
                preload(module.name)


def serve(address):
    """Accept clients. Return only in a monitor, with the connection to its client."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(address)
        listener.listen()
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # reaps the monitors
        os.write(1, b"ready\n")
        while 0 not in select.select([0, listener], [], [])[0]:
            connection, _ = listener.accept()
            if os.fork() == 0:
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                return connection
            connection.close()
    os._exit(0)


def fork_command(connection):
    """Fork and monitor a command. Return only in the command, which then has the client's state."""
    request, streams, _, _ = socket.recv_fds(connection, 1 << 17, 3)
    if not request:  # the client was killed
        os._exit(0)
    if (pid := os.fork()) == 0:
        os.setsid()
        for number, stream in enumerate(streams):
            os.dup2(stream, number)
            os.close(stream)
        adopt_state(*marshal.loads(request))
        with connection:
            connection.send(b"%d" % os.getpid())
        return

    def kill_when_abandoned():
        with suppress(OSError):
            connection.recv(1)
        os.kill(pid, signal.SIGKILL)

    try:
        for stream in streams:
            os.close(stream)
        threading.Thread(target=kill_when_abandoned).start()
        connection.send(b"%d" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    finally:
        os._exit(0)


def adopt_state(argv, variables, directory, umask, limits, stream_errors):
    os.chdir(directory)
    os.umask(umask)
    for limit, values in limits.items():
        resource.setrlimit(limit, values)
    os.environb.clear()  # libc must not point into the memory that `retitle` overwrites
    retitle(map(os.fsencode, [sys.executable, *argv]), map(b"=".join, variables.items()))
    os.environb.update(variables)
    time.tzset()
    with suppress(locale.Error):
        locale.setlocale(locale.LC_CTYPE, "")
    sys.modules["graft.observability.correlation"]._process_id = os.urandom(6).hex()  # drawn on import
    sys.argv = argv
    extra_path = [os.path.abspath(entry) for entry in os.environ.get("PYTHONPATH", "").split(os.pathsep) if entry]
    sys.path[:] = dict.fromkeys([os.path.dirname(argv[0]), *extra_path, *sys.path])
    sys.stdin = sys.__stdin__ = open(0, errors=stream_errors, newline="\n", closefd=False)  # noqa: SIM115
    sys.stdout = sys.__stdout__ = open_output(1, stream_errors)
    sys.stderr = sys.__stderr__ = open_output(2, "backslashreplace")


def retitle(arguments, variables):
    """Replace the command line and the environment in /proc, where Graft and its tests look for them."""
    bounds = [int(field) for field in Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[45:49]]
    with open("/proc/self/mem", "r+b", buffering=0) as memory:
        for (start, end), strings in ((bounds[:2], arguments), (bounds[2:], variables)):
            memory.seek(start)
            memory.write(b"\0".join(strings).ljust(end - start, b"\0"))


def open_output(descriptor, errors):
    """Open a standard stream with the buffering that Python would give it."""
    is_unbuffered = bool(os.environ.get("PYTHONUNBUFFERED"))
    binary = open(descriptor, "wb", buffering=0 if is_unbuffered else -1, closefd=False)  # noqa: SIM115
    by_line = not is_unbuffered and (descriptor == 2 or binary.isatty())
    return io.TextIOWrapper(binary, "utf-8", errors, "\n", line_buffering=by_line, write_through=is_unbuffered)


if __name__ == "__main__":
    gc.disable()
    sys.modules.update(dict.fromkeys(NOT_PRELOADED))  # None makes an import fail
    for name in PRELOADED:
        preload(name)
    for name in NOT_PRELOADED:
        del sys.modules[name]
    gc.freeze()  # a collection would copy the pages that forks share
    gc.enable()
    fork_command(serve(sys.argv[1]))

    from graft.cli import main

    sys.exit(main())
