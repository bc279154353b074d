"""Usage: `python -IS client.py SOCKET SCRIPT ARGUMENT...`. Runs `graft` in the fork server, and exits as it does.

This starts once per command, so it uses C modules: importing `socket` and `signal` would double its start-up time.
"""

import _signal
import _socket
import marshal
import os
import resource
import sys

FORK_VARIABLE = "GRAFT_TEST_FORK"  # "0" starts a new interpreter instead
PID_VARIABLE = "GRAFT_TEST_PID_FD"  # a descriptor on which to report the command's process id
MAX_BYTES = 1 << 16  # of the arguments and the environment together
SUPPORTED_VARIABLES = (b"PYTHONPATH", b"PYTHONUNBUFFERED")
LIMITS = (resource.RLIMIT_NOFILE, resource.RLIMIT_AS, resource.RLIMIT_FSIZE, resource.RLIMIT_CPU)


def needs_new_interpreter(request):
    """Return whether the command has settings that Python applies only at start-up."""
    return (
        len(request) > MAX_BYTES
        or any(name.startswith(b"PYTHON") and name not in SUPPORTED_VARIABLES for name in os.environb)
        or sys.getfilesystemencoding() != "utf-8"
    )


def report_pid(descriptor, pid):
    if descriptor:
        os.write(int(descriptor), b"%d\n" % pid)
        os.close(int(descriptor))


def main():
    _, address, *argv = sys.argv
    descriptor = os.environ.pop(PID_VARIABLE, "")
    may_fork = os.environ.pop(FORK_VARIABLE, "") != "0"
    limits = {limit: resource.getrlimit(limit) for limit in LIMITS}
    os.umask(umask := os.umask(0))
    request = marshal.dumps((argv, dict(os.environb), os.getcwd(), umask, limits, sys.stdout.errors))
    if not may_fork or needs_new_interpreter(request):
        report_pid(descriptor, os.getpid())
        os.execv(argv[0], argv)

    server = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
    server.connect(address)
    streams = b"".join(number.to_bytes(4, sys.byteorder) for number in range(3))
    server.sendmsg([request], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, streams)])
    pid = int(server.recv(32))
    for number in (_signal.SIGINT, _signal.SIGTERM, _signal.SIGHUP):
        _signal.signal(number, lambda number, _: os.kill(pid, number))
    report_pid(descriptor, pid)

    code = int(server.recv(32))
    if code < 0:
        if -code != _signal.SIGKILL:
            _signal.signal(-code, _signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    os._exit(code)


if __name__ == "__main__":
    main()
