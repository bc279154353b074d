"""The two sides of a confined simulation: the simulator, and the supervisor that approves its system calls.

The command forks before it imports the user's code. The parent, the *supervisor*, stays unconfined. It owns the scratch
root and the servers of `[sim.services]`, answers the notifications of the child's seccomp filter, and exits with the
child's status. A thread could not do this: a native driver may hold the GIL while it connects.

Landlock confines files. Seccomp alone governs sockets and signals, because Landlock cannot allow one address: its rule
for a port applies to every host. Where seccomp is unavailable, Landlock denies whatever it can instead.
"""

from __future__ import annotations

import errno
import ipaddress
import marshal
import os
import shutil
import signal
import socket
import struct
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

from graft.platform import LINUX, seccomp
from graft.platform.landlock import FILES, TRUNCATION, restrict_thread
from graft.platform.process_tree import ProcessTree, exit_like, fork_tree, lineage
from graft.platform.processes import processes
from graft.sim.full import protection
from graft.sim.full.protection import SCRATCH_PREFIX, SWITCH, format_address, permit_file, refusal_file
from graft.sim.patches import patched

DEVICES: Final = "/dev"  # terminals, GPUs, and the semaphores of `multiprocessing`
FILTERED: Final = ("TCP", "signals", "Unix sockets", "UDP")
# The C library tries these when it looks up a user or a host, and manages without them.
NAME_SERVICES: Final = ("/run/nscd/", "/run/systemd/userdb/", "/var/lib/sss/pipes/")

NO_LANDLOCK: Final = (
    "it needs Linux 5.19 or later with Landlock enabled, and a container must allow Landlock's system calls"
)
NO_MEMORY_ACCESS: Final = (
    "its supervisor may not read the memory of a child process, which needs /proc and a "
    "`kernel.yama.ptrace_scope` of 0 or 1"
)
SECOND_LISTENER: Final = (
    "another sandbox or the container runtime already supervises this process with seccomp, and Linux allows only one "
    "(EBUSY); run it outside that sandbox, or on Linux 7.1 or later without [sim.services]; "
    "on WSL, switch from mirrored networking to `networkingMode=nat` in .wslconfig"
)

Servers = Callable[[Path], AbstractContextManager[object]]


@contextmanager
def protected_process(*, may_confine: bool, servers: Servers | None = None) -> Iterator[None]:
    """Provide the `scratch_root` and the servers to the block and its child processes.

    If it is confined, the block runs in a fork, whose confinement lasts beyond it. The calling process then never
    returns, unless the servers fail to start.
    """
    with ExitStack() as stack:
        root = os.path.realpath(tempfile.mkdtemp(prefix=SCRATCH_PREFIX))
        if obstacle := _find_obstacle(may_confine=may_confine):
            stack.callback(_remove, root)
            stack.enter_context(protection.simulating(root, obstacle))
            if servers is not None:
                stack.enter_context(servers(Path(root)))
        else:
            with _fork_simulator(root, servers) as channel:
                may_filter = _wait_for_supervisor(channel)
                stack.enter_context(protection.simulating(root))
                _confine(root, channel, may_filter=may_filter, needs_sockets=servers is not None)
        stack.enter_context(patched([(tempfile, "tempdir", root)]))
        yield


def _find_obstacle(*, may_confine: bool) -> str:
    """Return the reason not to try confinement, if there is one."""
    if os.environ.get(SWITCH) == "0":
        return f"{SWITCH}=0 turns it off"
    if not LINUX:
        return "it needs Linux 5.19 or later; on macOS, use a Linux virtual machine or container"
    if Path.cwd().is_relative_to(DEVICES):
        return f"the working directory is under {DEVICES}, which stays writable"
    return "" if may_confine else protection.NOT_OWNED


def _remove(root: str) -> None:
    """Remove the scratch root, including directories that a task has write-protected."""
    for parent, names, _ in os.walk(root):
        for path in (Path(parent, name) for name in names):
            with suppress(OSError):
                if not path.is_symlink():
                    path.chmod(0o700)
    shutil.rmtree(root, ignore_errors=True)


def _fork_simulator(root: str, servers: Servers | None) -> socket.socket:
    """Return only in the simulator, with its channel to the supervisor."""
    supervisor_end, simulator_end = socket.socketpair()
    if (tree := fork_tree(partial(_remove, root))) is not None:
        simulator_end.close()
        _supervise(tree, supervisor_end, root, servers)
    supervisor_end.close()
    return simulator_end


# The simulator


def _wait_for_supervisor(channel: socket.socket) -> bool:
    """Adopt the environment that leads to the servers, and return whether the supervisor can serve a filter."""
    try:
        with channel.makefile("rb") as stream:
            variables, may_filter = marshal.loads(stream.read())
    except KeyboardInterrupt:
        os._exit(128 + signal.SIGINT)
    except EOFError, ValueError:  # the supervisor reports why
        os._exit(1)
    for name in os.environ.keys() - variables.keys():
        del os.environ[name]
    os.environ.update(variables)
    return bool(may_filter)


def _confine(root: str, channel: socket.socket, *, may_filter: bool, needs_sockets: bool) -> None:
    """Confine this thread as far as the kernel allows, and record the result."""
    writable = [root, DEVICES, "/dev/stdout", "/dev/stderr"]
    denied = restrict_thread(writable, only_files=True)
    obstacle = "" if may_filter else NO_MEMORY_ACCESS
    if may_filter:
        try:
            listener = seccomp.install_filter(covers_truncation=denied == [FILES])
        except OSError as error:
            obstacle = SECOND_LISTENER if error.errno == errno.EBUSY else f"seccomp is unavailable: {error.strerror}"
        else:
            # This thread's own `sendmsg` would wait for the supervisor, which has no listener yet.
            protection.run_unconfined(socket.send_fds, channel, [b"listener"], [listener])
            os.close(listener)
            denied = [FILES, TRUNCATION, *FILTERED] if denied else list(FILTERED)
    if obstacle and not needs_sockets:
        denied = restrict_thread(writable) or denied
    if FILES in denied:
        os.environ["TMPDIR"] = root
    protection.record_confinement(denied, obstacle if FILES in denied else NO_LANDLOCK, is_supervised=not obstacle)


# The supervisor


def _supervise(tree: ProcessTree, channel: socket.socket, root: str, servers: Servers | None) -> NoReturn:
    with ExitStack() as stack:
        stack.callback(_remove, root)
        stack.enter_context(closing(tree))
        stack.enter_context(channel)
        if servers is not None:
            stack.enter_context(servers(Path(root)))
        # The next message starts the simulator, which may be running the user's code before this process waits.
        tree.forward_signals()
        with suppress(ConnectionError):  # the simulator was killed
            channel.sendall(marshal.dumps((dict(os.environ), seccomp.can_read_memory(tree.reaper))))
            channel.shutdown(socket.SHUT_WR)
            for listener in socket.recv_fds(channel, 16, 1)[1]:
                threading.Thread(target=_Policy(tree, root).serve, args=[listener], daemon=True).start()
        status = tree.wait()
    for stream in filter(None, (sys.stdout, sys.stderr)):
        with suppress(OSError):
            stream.flush()
    exit_like(status)


class _Policy:
    """The decisions about the simulator's system calls. Each is an error number, `SKIP`, or 0 to allow the call."""

    def __init__(self, tree: ProcessTree, root: str) -> None:
        self._tree = tree
        self._root = root

    def serve(self, listener: int) -> None:
        """Answer notifications. If this fails, so does every filtered call from then on."""
        try:
            for notification in seccomp.receive_notifications(listener):
                seccomp.respond(listener, notification, self._decide(notification))
        finally:
            os.close(listener)

    def _decide(self, notification: seccomp.Notification) -> int:
        try:
            if notification.call in seccomp.SIGNAL_CALLS:
                return self._decide_signal(notification.signal_target())
            if notification.call in seccomp.METADATA_CALLS:
                return self._decide_metadata(notification.changed_path())
            if notification.call == "truncate":
                return 0 if Path(notification.truncated_path()).is_relative_to(self._root) else errno.EACCES
            errors = (self._decide_address(notification, address) for address in notification.addresses())
            return next(filter(None, errors), 0)
        except ProcessLookupError:
            return errno.ESRCH
        except OSError, ValueError, IndexError, struct.error:  # the arguments are unreadable or malformed
            return errno.EACCES

    def _decide_metadata(self, path: str) -> int:
        """Skip a change to a real file. An error would fail a correct step, as one that repeats `chmod +x`."""
        is_writable = path.startswith((f"{self._root}/", f"{DEVICES}/"))
        return 0 if is_writable or not os.path.lexists(path) else seccomp.SKIP

    def _decide_signal(self, target: int) -> int:
        if target == -1:  # every process
            return errno.EPERM
        recipients = [target]
        if target < 0:
            recipients = [pid for pid, _, group in processes(zombies=True) if group == -target]
        outsiders = [pid for pid in recipients if pid not in self._tree]
        if any(next(lineage(pid), None) for pid in outsiders):  # otherwise they have exited
            return errno.EPERM
        return 0 if len(outsiders) < len(recipients) else errno.ESRCH

    def _decide_address(self, notification: seccomp.Notification, address: bytes) -> int:
        (family,) = struct.unpack_from("=H", address)
        if family == seccomp.AF_NETLINK or (family == socket.AF_UNSPEC and notification.call == "connect"):
            return 0  # the latter disconnects
        if family == socket.AF_UNIX:
            return 0 if notification.call == "bind" else self._decide_path(notification, address[2:])
        if family not in (socket.AF_INET, socket.AF_INET6):
            return errno.EACCES
        (port,) = struct.unpack_from("!H", address, 2)
        host = ipaddress.ip_address(address[4:8] if family == socket.AF_INET else address[8:24])
        if notification.call == "bind":  # the proxy needs a free port, but nothing may take that of a real service
            return 0 if host.is_loopback and port == 0 else errno.EACCES
        return self._decide_peer(notification.thread, format_address(str(host), port))

    def _decide_path(self, notification: seccomp.Notification, name: bytes) -> int:
        if name.startswith(b"\0"):  # an abstract socket
            return self._decide_peer(notification.thread, "@" + os.fsdecode(name.replace(b"\0", b"")))
        path = notification.resolve(name)
        if Path(path).is_relative_to(self._root):  # the simulation has created it
            return 0
        if not os.path.exists(path):
            return errno.ENOENT
        return errno.EACCES if path.startswith(NAME_SERVICES) else self._decide_peer(notification.thread, path)

    def _decide_peer(self, thread: int, peer: str) -> int:
        if permit_file(self._root, peer, 0).exists() or permit_file(self._root, peer, thread).exists():
            return 0
        # The nearest simulating process learns of the refusal before the caller does.
        files = (refusal_file(self._root, pid) for pid in lineage(thread))
        if (file := next(filter(Path.exists, files), None)) is not None:
            with file.open("ab") as log:
                log.write(os.fsencode(peer) + b"\0")
        return errno.EACCES
