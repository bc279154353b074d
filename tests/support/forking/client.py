"""Usage: `python -IS client.py DIRECTORY ARGUMENT...`. Runs `python ARGUMENT...` in a fork, and exits as that does.

This starts once per process, so it uses C modules: importing `socket` and `signal` would double its start-up time.
"""

import _signal
import _socket
import marshal
import os
import resource
import sys

FORK_VARIABLE = "GRAFT_TEST_FORK"  # "0" starts a new interpreter instead
PID_VARIABLE = "GRAFT_TEST_PID_FD"  # a descriptor on which to report the fork's process id
MAX_BYTES = 1 << 16  # of the arguments and the environment together
HASH_SEEDS = ("random", "1", "2", "3", "4", "5", "6")  # also the names of their servers' sockets
IDENTITY = "identity"  # a file with the servers' `identity()`
LEDGER = "ledger"  # a file with the CPU seconds of each fork that has exited
SUPPORTED_VARIABLES = (b"PYTHONPATH", b"PYTHONUNBUFFERED", b"PYTHONHASHSEED")
LIMITS = (resource.RLIMIT_NOFILE, resource.RLIMIT_AS, resource.RLIMIT_FSIZE, resource.RLIMIT_CPU)
FORWARDED_SIGNALS = (_signal.SIGINT, _signal.SIGTERM, _signal.SIGHUP)
INHERITED_STATUS = (b"Uid", b"Gid", b"Groups", b"Cap", b"NoNewPrivs", b"Seccomp", b"Cpus_allowed:")


def identity():
    """Return the privileges, confinement and namespaces of this process, which a fork cannot adopt."""
    with open("/proc/self/status", "rb") as status:
        lines = [line for line in status if line.startswith(INHERITED_STATUS)]
    return b"".join(lines + [os.readlink(b"/proc/self/ns/" + kind) for kind in (b"mnt", b"net", b"pid", b"user")])


def retitle(arguments, variables):
    """Replace the command line and the environment in /proc, where Graft and its tests look for processes."""
    with open("/proc/self/stat", "rb") as stat:
        bounds = [int(field) for field in stat.read().rpartition(b")")[2].split()[45:49]]
    with open("/proc/self/mem", "r+b", buffering=0) as memory:
        for (start, end), strings in ((bounds[:2], arguments), (bounds[2:], variables)):
            memory.seek(start)
            memory.write(b"\0".join(strings).ljust(end - start, b"\0"))


def inherited_descriptors():
    candidates = os.listdir("/proc/self/fd")  # One of these is the listing's own.
    return sorted(int(name) for name in candidates if os.path.lexists(f"/proc/self/fd/{name}"))


def request_fork(directory, arguments, descriptors):
    """Return a fork's process id and the connection that will report its exit code, or None if it would differ."""
    seed = os.environ.get("PYTHONHASHSEED", "random")
    has_settings = any(name.startswith(b"PYTHON") and name not in SUPPORTED_VARIABLES for name in os.environb)
    if has_settings or seed not in HASH_SEEDS or sys.getfilesystemencoding() != "utf-8" or descriptors[:3] != [0, 1, 2]:
        return None
    limits = {limit: resource.getrlimit(limit) for limit in LIMITS}
    os.umask(umask := os.umask(0))
    try:
        request = marshal.dumps(
            (arguments, descriptors, dict(os.environb), os.getcwd(), umask, limits, sys.stdout.errors)
        )
        with open(os.path.join(directory, IDENTITY), "rb") as file:
            if file.read() != identity() or len(request) > MAX_BYTES:
                return None
    except OSError:  # The session has ended, the working directory is gone, or this is another user.
        return None

    server = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
    server.connect(os.path.join(directory, seed))
    rights = b"".join(number.to_bytes(4, sys.byteorder) for number in descriptors)
    server.sendmsg([request], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, rights)])
    pid = int(server.recv(32))
    return (pid, server) if pid else None


def report_pid(descriptor, pid):
    if descriptor >= 0:
        os.write(descriptor, b"%d\n" % pid)
        os.close(descriptor)


def forward_signal(pid, number):
    try:  # noqa: SIM105 - `contextlib` is slow to import
        os.kill(pid, number)
    except ProcessLookupError:  # The exit code is on its way.
        pass


def main():
    _, directory, *arguments = sys.argv
    report = int(os.environ.pop(PID_VARIABLE, -1))
    may_fork = os.environ.pop(FORK_VARIABLE, "") != "0"
    descriptors = [number for number in inherited_descriptors() if number != report]
    # The fork may be running, and a test may signal it, before this process knows where to forward that.
    mask = _signal.pthread_sigmask(_signal.SIG_BLOCK, FORWARDED_SIGNALS)
    fork = request_fork(directory, arguments, descriptors) if may_fork else None
    if fork is None:
        _signal.pthread_sigmask(_signal.SIG_SETMASK, mask)
        report_pid(report, os.getpid())
        os.execv(sys.executable, [sys.executable, *arguments])

    pid, server = fork
    for number in FORWARDED_SIGNALS:
        _signal.signal(number, lambda number, _: forward_signal(pid, number))
    _signal.pthread_sigmask(_signal.SIG_SETMASK, mask)
    # From here on, only the fork holds the pipes and locks, and only the fork can be found by its arguments.
    for number in descriptors:
        os.close(number)
    retitle([b"fork-client"], [])
    report_pid(report, pid)

    code = int(server.recv(32))
    if code < 0:
        if -code != _signal.SIGKILL:
            _signal.signal(-code, _signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    os._exit(code)


if __name__ == "__main__":
    main()
