"""A seccomp filter that lets another process approve the connections, signals and `chmod` calls of a Linux thread.

A filter sees only the registers of a system call, not the address that they point to. So it suspends the caller and
notifies a *listener*, which reads the address from the caller's memory (seccomp_unotify(2)). A hostile thread could
change that memory afterwards, so this prevents accidents only. Once the listener is closed, the calls fail with ENOSYS.

Everything here is unprivileged, exists in Linux 5.19, and is allowed by Docker's default profile. That is why memory is
read through `/proc`, and why the descriptor is sent rather than fetched with `pidfd_getfd`. Yama's `ptrace_scope` 1
allows those reads as long as the listening process is an ancestor of the caller.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import select
import socket
import struct
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from graft.platform.landlock import forbid_new_privileges, system_call

MACHINES: Final = {"x86_64": 0xC000003E, "aarch64": 0xC00000B7}  # AUDIT_ARCH_* in `linux/audit.h`
SYSTEM_CALLS: Final = {  # the number on each of `MACHINES`
    "seccomp": (317, 277),
    "socket": (41, 198),
    "bind": (49, 200),
    "connect": (42, 203),
    "sendto": (44, 206),
    "sendmsg": (46, 211),
    "sendmmsg": (307, 269),
    "kill": (62, 129),
    "tkill": (200, 130),
    "tgkill": (234, 131),
    "rt_sigqueueinfo": (129, 138),
    "rt_tgsigqueueinfo": (297, 240),
    "pidfd_send_signal": (424, 424),
    "io_uring_setup": (425, 425),
    "memfd_create": (319, 279),
    "pidfd_open": (434, 434),
    "pidfd_getfd": (438, 438),
    "truncate": (76, 45),
    "open": (2, None),
    "openat": (257, 56),
    "openat2": (437, 437),
    "chmod": (90, None),
    "fchmod": (91, 52),
    "fchmodat": (268, 53),
    "fchmodat2": (452, 452),
    "utimensat": (280, 88),
    "chown": (92, None),
    "lchown": (94, None),
    "fchown": (93, 55),
    "fchownat": (260, 54),
    "setxattr": (188, 5),
    "lsetxattr": (189, 6),
    "fsetxattr": (190, 7),
    "removexattr": (197, 14),
    "lremovexattr": (198, 15),
    "fremovexattr": (199, 16),
}
# Landlock does not restrict changes to metadata. These calls are grouped by how they name their file.
_BY_PATH: Final = ("chmod", "chown", "setxattr", "removexattr")
_BY_LINK: Final = ("lchown", "lsetxattr", "lremovexattr")
_BY_DESCRIPTOR: Final = ("fchmod", "fchown", "fsetxattr", "fremovexattr")
_FLAGS_ARGUMENT: Final = {"fchmodat2": 3, "utimensat": 3, "fchownat": 4}
METADATA_CALLS: Final = (*_BY_PATH, *_BY_LINK, *_BY_DESCRIPTOR, *_FLAGS_ARGUMENT, "fchmodat")
SKIP: Final = -1  # the response with which a call succeeds without any effect
SIGNAL_CALLS: Final = ("kill", "tkill", "tgkill", "rt_sigqueueinfo", "rt_tgsigqueueinfo", "pidfd_send_signal")
AF_NETLINK: Final = 16  # for queries about network interfaces, which only the kernel answers

# From `linux/seccomp.h`.
ALLOW: Final = 0x7FFF0000
NOTIFY: Final = 0x7FC00000
FAIL: Final = 0x00050000  # plus an error number
KILL: Final = 0x80000000
_SET_MODE_FILTER: Final = 1
_NEW_LISTENER: Final = 1 << 3
_WAIT_KILLABLE: Final = 1 << 5  # a signal does not interrupt a call that the listener has received
_RECEIVE: Final = 0xC0502100
_SEND: Final = 0xC0182101
_CONTINUE: Final = 1
_NOTIFICATION: Final = struct.Struct("=QI4xi12x6Q")
_RESPONSE: Final = struct.Struct("=QqiI")

# Classic BPF, and the offsets in `struct seccomp_data`.
LOAD: Final = 0x20
_AND: Final = 0x54
JUMP_IF_EQUAL: Final = 0x15
JUMP_IF_AT_LEAST: Final = 0x35
JUMP_IF_SET: Final = 0x45
RETURN: Final = 0x06
NUMBER: Final = 0
ARCHITECTURE: Final = 4
ARGUMENTS: Final = 16
X32_CALLS: Final = 0x40000000

_INSTRUCTION: Final = struct.Struct("=HBBI")
_MESSAGE_HEADER: Final = struct.Struct("=QI")  # the start of `struct msghdr`: an address and its length
_MULTI_MESSAGE_BYTES: Final = 64  # the size of `struct mmsghdr`
_MAX_MESSAGES: Final = 1024
_MAX_ADDRESS_BYTES: Final = 128
_MAX_PATH_BYTES: Final = 4096
_AT_FDCWD: Final = -100
_AT_SYMLINK_NOFOLLOW: Final = 0x100


class Instruction(NamedTuple):
    """A `struct sock_filter`. A jump skips `if_true` or `if_false` instructions."""

    code: int
    operand: int
    if_true: int = 0
    if_false: int = 0


def build_filter(machine: str, *, covers_truncation: bool) -> list[Instruction]:
    """Return the filter for one of `MACHINES`. `covers_truncation` is for Landlock 2, which does not."""
    notify = [Instruction(RETURN, NOTIFY)]
    unavailable = [Instruction(RETURN, FAIL | errno.ENOSYS)]  # libraries then fall back to older calls
    families = (socket.AF_UNIX, socket.AF_INET, socket.AF_INET6, AF_NETLINK)
    rules = {
        "socket": _by_argument(0, dict.fromkeys(families, ALLOW), FAIL | errno.EACCES),
        # Datagrams and TCP Fast Open need no `connect`. A `sendto` without an address length is a plain `send`.
        "sendto": _by_argument(5, {0: ALLOW}, NOTIFY),
        **dict.fromkeys(("bind", "connect", "sendmsg", "sendmmsg", *SIGNAL_CALLS, *METADATA_CALLS), notify),
        "io_uring_setup": unavailable,  # its operations bypass the filter
    }
    if covers_truncation:
        # Landlock checks a file that is opened for writing, but O_TRUNC works in the other two modes as well.
        unchecked = dict.fromkeys((os.O_TRUNC | os.O_RDONLY, os.O_TRUNC | os.O_ACCMODE), FAIL | errno.EACCES)
        rules["open"] = _by_argument(1, unchecked, ALLOW, mask=os.O_TRUNC | os.O_ACCMODE)
        rules["openat"] = _by_argument(2, unchecked, ALLOW, mask=os.O_TRUNC | os.O_ACCMODE)
        rules["openat2"] = unavailable
        rules["truncate"] = notify
    program = [
        # The calls of another architecture, such as those of a 32-bit program, have other numbers.
        Instruction(LOAD, ARCHITECTURE),
        Instruction(JUMP_IF_EQUAL, MACHINES[machine], if_true=1),
        Instruction(RETURN, KILL),
        Instruction(LOAD, NUMBER),
        Instruction(JUMP_IF_AT_LEAST, X32_CALLS, if_false=1),
        *unavailable,
    ]
    numbers = call_numbers(machine)
    for name, rule in rules.items():
        if name in numbers:
            program += [Instruction(JUMP_IF_EQUAL, numbers[name], if_false=len(rule)), *rule]
    return [*program, Instruction(RETURN, ALLOW)]


def _by_argument(index: int, actions: Mapping[int, int], default: int, mask: int = 0xFFFFFFFF) -> list[Instruction]:
    """Return the instructions that choose an action by a 32-bit argument."""
    rule = [Instruction(LOAD, ARGUMENTS + 8 * index), Instruction(_AND, mask)]
    for value, action in actions.items():
        rule += [Instruction(JUMP_IF_EQUAL, value, if_false=1), Instruction(RETURN, action)]
    return [*rule, Instruction(RETURN, default)]


def call_numbers(machine: str) -> dict[str, int]:
    column = list(MACHINES).index(machine)
    return {name: number for name, row in SYSTEM_CALLS.items() if (number := row[column]) is not None}


def install_filter(*, covers_truncation: bool) -> int:
    """Filter this thread and its future threads and children for good, and return the listener's descriptor.

    Raises OSError, with EBUSY if an inherited filter already has a listener.
    """
    machine = os.uname().machine
    if machine not in MACHINES or sys.maxsize < 1 << 32:
        raise OSError(errno.ENOSYS, "Graft's filter is only for 64-bit programs on x86-64 and arm64")
    return load_filter(build_filter(machine, covers_truncation=covers_truncation))


def load_filter(program: list[Instruction]) -> int:
    """Install any filter in this thread, and return the listener's descriptor. Raises OSError."""
    code = encode_filter(program)
    listener = set_filter(code, _NEW_LISTENER | _WAIT_KILLABLE)
    if listener == -errno.EINVAL:  # before Linux 5.19
        listener = set_filter(code, _NEW_LISTENER)
    if listener < 0:
        raise OSError(-listener, os.strerror(-listener))
    return listener


def encode_filter(program: list[Instruction]) -> bytes:
    return b"".join(_INSTRUCTION.pack(step.code, step.if_true, step.if_false, step.operand) for step in program)


def set_filter(code: bytes, flags: int) -> int:
    """Install an encoded filter in this thread. Return the kernel's result, or a negated error number."""
    buffer = ctypes.create_string_buffer(code)
    header = struct.pack("HP", len(code) // _INSTRUCTION.size, ctypes.addressof(buffer))
    forbid_new_privileges()
    return system_call(call_numbers(os.uname().machine)["seccomp"], _SET_MODE_FILTER, flags, header)


class Notification(NamedTuple):
    """A suspended system call. Its methods raise OSError if the caller has died or its memory cannot be read."""

    id: int
    thread: int
    call: str
    arguments: tuple[int, ...]

    def addresses(self) -> Iterator[bytes]:
        """Yield each `struct sockaddr` of a socket call."""
        if self.call in ("bind", "connect"):
            locations = [(self.arguments[1], self._integer(2))]
        elif self.call == "sendto":
            locations = [(self.arguments[4], self._integer(5))]
        else:
            count = 1 if self.call == "sendmsg" else min(self.arguments[2] & 0xFFFFFFFF, _MAX_MESSAGES)
            starts = (self.arguments[1] + index * _MULTI_MESSAGE_BYTES for index in range(count))
            headers = (read_memory(self.thread, start, _MESSAGE_HEADER.size) for start in starts)
            locations = [_MESSAGE_HEADER.unpack(header) for header in headers]
        for pointer, length in locations:
            if pointer and length > 0:
                yield read_memory(self.thread, pointer, min(length, _MAX_ADDRESS_BYTES))

    def truncated_path(self) -> str:
        return self.resolve(read_memory(self.thread, self.arguments[0], _MAX_PATH_BYTES))

    def changed_path(self) -> str:
        """Return the real path of the file that one of the `METADATA_CALLS` changes."""
        process = f"/proc/{self.thread}"
        descriptor = self._integer(0)
        pointer = 0 if self.call in _BY_DESCRIPTOR else self.arguments[1]
        if self.call in (*_BY_PATH, *_BY_LINK):
            descriptor = _AT_FDCWD
            pointer = self.arguments[0]
        path = f"{process}/cwd" if descriptor == _AT_FDCWD else f"{process}/fd/{descriptor}"
        if pointer:
            name = os.fsdecode(read_memory(self.thread, pointer, _MAX_PATH_BYTES).partition(b"\0")[0])
            # The C library names a descriptor this way, to avoid following a link.
            path = os.path.join(path, name.replace("/proc/self/", f"{process}/", 1))
            flags = self.arguments[_FLAGS_ARGUMENT[self.call]] if self.call in _FLAGS_ARGUMENT else 0
            if self.call in _BY_LINK or flags & _AT_SYMLINK_NOFOLLOW:
                return os.path.join(os.path.realpath(os.path.dirname(path)), os.path.basename(path))
        return os.path.realpath(path)

    def resolve(self, path: bytes) -> str:
        """Return the real path for a C string of the caller."""
        name = os.fsdecode(path.partition(b"\0")[0])
        return os.path.realpath(os.path.join(f"/proc/{self.thread}/cwd", name))

    def signal_target(self) -> int:
        """Return the recipient of a signal as `kill` names it: a process or thread, or a negated process group."""
        target = self._integer(0)
        if self.call == "pidfd_send_signal":
            with open(f"/proc/{self.thread}/fdinfo/{target}", "rb") as info:
                target = int(info.read().partition(b"\nPid:")[2].split()[0])
            if target <= 0:
                raise ProcessLookupError
        return target or -os.getpgid(self.thread)

    def _integer(self, index: int) -> int:
        return ctypes.c_int(self.arguments[index]).value


def receive_notifications(listener: int) -> Iterator[Notification]:
    """Yield the suspended calls, each of which needs a response, until no process uses the filter."""
    names = {number: name for name, number in call_numbers(os.uname().machine).items()}
    poller = select.poll()
    poller.register(listener, select.POLLIN)
    while poller.poll()[0][1] != select.POLLHUP:
        buffer = bytearray(_NOTIFICATION.size)
        try:
            fcntl.ioctl(listener, _RECEIVE, buffer)
        except FileNotFoundError, InterruptedError:  # a signal has interrupted the caller, or this thread
            continue
        identifier, thread, number, *arguments = _NOTIFICATION.unpack(buffer)
        yield Notification(identifier, thread, names[number], tuple(arguments))


def respond(listener: int, notification: Notification, error: int) -> None:
    """Make a call fail with an error number, let it continue if that is 0, or `SKIP` it."""
    with suppress(FileNotFoundError):  # the caller no longer waits
        fcntl.ioctl(listener, _SEND, _RESPONSE.pack(notification.id, 0, -max(0, error), 0 if error else _CONTINUE))


def read_memory(thread: int, address: int, size: int) -> bytes:
    """Return up to `size` bytes of another process's memory. Raises OSError."""
    with open(f"/proc/{thread}/mem", "rb", buffering=0) as memory:
        return os.pread(memory.fileno(), size, address & (1 << 56) - 1)  # arm64 may keep a tag in the top byte


def can_read_memory(fork: int) -> bool:
    """Return whether this process may read the memory of a fork of itself, which Yama or a container may forbid."""
    try:
        return bool(read_memory(fork, id(None), 1))
    except OSError:
        return False
