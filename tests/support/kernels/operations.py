"""Usage: `python operations.py PORT PID`. Tries operations under confinement, and prints the outcome of each as JSON.

The test provides the targets: TCP and UDP servers on PORT, the sockets and `real.txt` in the working directory,
and the process PID.
"""

import ctypes
import errno
import json
import mmap
import os
import signal
import socket
import struct
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from graft.sim.full.protection import Refusals, allow_connections, exposure
from graft.sim.full.supervisor import protected_process

LIBC = ctypes.CDLL(None, use_errno=True)
SERVER = ("127.0.0.1", int(sys.argv[1]))
BYSTANDER = int(sys.argv[2])
HARMLESS = signal.SIGWINCH


def system_call(*arguments):
    result = LIBC.syscall(*(ctypes.c_long(word) if isinstance(word, int) else word for word in arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), "")
    return result


def connect(address, family=socket.AF_INET):
    with socket.socket(family) as client:
        client.connect(address)


def datagram(family=socket.AF_INET):
    return socket.socket(family, socket.SOCK_DGRAM)


def send_many():
    address = ctypes.create_string_buffer(
        struct.pack("=H", socket.AF_INET) + struct.pack("!H4B8x", SERVER[1], 127, 0, 0, 1)
    )
    with datagram() as client:
        message = ctypes.create_string_buffer(struct.pack("=QI", ctypes.addressof(address), 16), 64)
        if LIBC.sendmmsg(client.fileno(), message, 1, 0) < 0:
            raise OSError(ctypes.get_errno(), "")


def scratch_file():
    return Path(tempfile.mkdtemp(), "file")


def linked(name):
    link = scratch_file()
    link.symlink_to(Path(name).resolve())
    return str(link)


def call_as_32_bit():
    """Call `getpid` through the 32-bit interface of x86-64, in a fork."""
    if (pid := os.fork()) == 0:
        code = mmap.mmap(-1, 16, prot=mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC)
        code.write(b"\xb8\x14\x00\x00\x00\xcd\x80\xc3")
        ctypes.CFUNCTYPE(ctypes.c_int)(ctypes.addressof(ctypes.c_char.from_buffer(code)))()
        os._exit(0)
    if os.waitpid(pid, 0)[1]:
        raise OSError(errno.ENOSYS, "")


def connect_to_registered(*, this_thread=False, from_other_thread=False):
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor(1) as pool:
        allow_connections(server.getsockname(), this_thread=this_thread)
        if from_other_thread:
            pool.submit(connect, server.getsockname()).result()
        else:
            connect(server.getsockname())


def connect_to_own_socket():
    with socket.create_server(path := str(scratch_file()), family=socket.AF_UNIX):
        connect(path, socket.AF_UNIX)


def change_own_file():
    (file := scratch_file()).write_text("text")
    os.truncate(file, 1)
    file.rename(scratch_file())


def kill_own_program(kill):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) as program:
        kill(program.pid, signal.SIGKILL)


def signal_own_orphan():
    shell = subprocess.run("sleep 1000 >/dev/null & echo $!", shell=True, stdout=subprocess.PIPE, check=True)
    os.kill(int(shell.stdout), signal.SIGKILL)


def send_to_own_pair():
    left, right = socket.socketpair()
    socket.send_fds(left, [b"x"], [right.fileno()])


ESCAPES = {
    "append": lambda: open("real.txt", "a").close(),
    "truncate": lambda: os.truncate("real.txt", 0),
    "truncate through a link": lambda: os.truncate(linked("real.txt"), 0),
    "open to truncate": lambda: os.open("real.txt", os.O_RDONLY | os.O_TRUNC),
    "open for neither to truncate": lambda: os.open("real.txt", os.O_ACCMODE | os.O_TRUNC),
    "openat2 to truncate": lambda: system_call(437, -100, b"real.txt", struct.pack("=3Q", os.O_TRUNC, 0, 0), 24),
    "delete": lambda: os.remove("real.txt"),
    "TCP": lambda: connect(SERVER),
    "TCP over IPv6": lambda: connect(("::ffff:127.0.0.1", SERVER[1]), socket.AF_INET6),
    "TCP Fast Open": lambda: socket.socket().sendto(b"x", socket.MSG_FASTOPEN, SERVER),
    "TCP Fast Open by sendmsg": lambda: socket.socket().sendmsg([b"x"], [], socket.MSG_FASTOPEN, SERVER),
    "UDP": lambda: datagram().sendto(b"x", SERVER),
    "UDP by connect": lambda: datagram().connect(SERVER),
    "UDP by sendmsg": lambda: datagram().sendmsg([b"x"], [], 0, SERVER),
    "UDP by sendmmsg": send_many,
    "Unix socket": lambda: connect("stream.sock", socket.AF_UNIX),
    "Unix socket through a link": lambda: connect(linked("stream.sock"), socket.AF_UNIX),
    "Unix datagram": lambda: datagram(socket.AF_UNIX).sendto(b"x", "datagram.sock"),
    "abstract socket": lambda: connect(f"\0{Path.cwd()}", socket.AF_UNIX),
    "kill": lambda: os.kill(BYSTANDER, HARMLESS),
    "killpg": lambda: os.killpg(BYSTANDER, HARMLESS),
    "tgkill": lambda: system_call({"x86_64": 234, "aarch64": 131}[os.uname().machine], BYSTANDER, BYSTANDER, HARMLESS),
    "pidfd": lambda: system_call(424, system_call(434, BYSTANDER, 0), HARMLESS, 0, 0),  # conda's Python has no wrapper
}
# A kernel or its settings may refuse these anyway, or they need a supervisor.
OTHER_ESCAPES = {
    "io_uring": lambda: system_call(425, 1, ctypes.create_string_buffer(120)),
    "another thread's permit": lambda: connect_to_registered(this_thread=True, from_other_thread=True),
    "signal the parent": lambda: os.kill(os.getppid(), HARMLESS),
    **({"32-bit call": call_as_32_bit} if os.uname().machine == "x86_64" else {}),
}
ORDINARY = {
    "registered address": lambda: connect_to_registered(from_other_thread=True),
    "this thread's permit": lambda: connect_to_registered(this_thread=True),
    "own socket": connect_to_own_socket,
    "own pair": send_to_own_pair,
    "own file": change_own_file,
    "own program": lambda: kill_own_program(os.kill),
    "own group": lambda: kill_own_program(os.killpg),
    "own orphan": signal_own_orphan,
    "own thread": lambda: signal.raise_signal(HARMLESS),
    "interfaces": socket.if_nameindex,
}


def attempt(operations):
    outcomes = {}
    for name, operation in operations.items():
        try:
            operation()
            outcomes[name] = "allowed"
        except OSError as error:
            is_refusal = error.errno in (errno.EACCES, errno.EPERM, errno.ENOSYS)
            outcomes[name] = "refused" if is_refusal else repr(error)
    return outcomes


with protected_process(may_confine=True):
    refusals = Refusals()
    report = {"escapes": attempt(ESCAPES), "refusals": refusals.describe(), "exposure": exposure()}
    if report["refusals"]:
        report |= {"other escapes": attempt(OTHER_ESCAPES), "ordinary": attempt(ORDINARY)}
    print(json.dumps(report))
