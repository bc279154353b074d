"""Removes what macOS lacks from every Python process that has this directory on its PYTHONPATH."""

import fcntl
import os
import socket
import stat
import sys
import time

import psutil  # noqa: F401 - its Linux backend plays the part of its macOS backend

import graft.platform

graft.platform.LINUX = False

LINUX_ONLY = {
    os: "copy_file_range eventfd fdatasync memfd_create pidfd_open pipe2 posix_fadvise posix_fallocate "
    "sched_getaffinity setresgid setresuid splice O_PATH O_TMPFILE",
    socket: "SO_PEERCRED",
    time: "CLOCK_BOOTTIME pthread_getcpuclockid",
}
for module, names in LINUX_ONLY.items():
    for name in names.split():
        vars(module).pop(name, None)
    module.__all__ = [name for name in getattr(module, "__all__", dir(module)) if hasattr(module, name)]


def reject_linux_calls(event, arguments):
    is_linux_only = (
        (event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(("/proc", "/sys/")))
        or (event == "os.chmod" and isinstance(arguments[0], int) and stat.S_ISSOCK(os.fstat(arguments[0]).st_mode))
        or (event in ("socket.bind", "socket.connect") and str(arguments[1]).startswith(("/proc", "\0")))
    )
    if is_linux_only:
        frame = sys._getframe(1)
        while frame.f_back and frame.f_globals["__name__"].partition(".")[0] in sys.stdlib_module_names:
            frame = frame.f_back
        if frame.f_globals["__name__"] == "graft.platform.privileges":  # As a script, it cannot import `LINUX`.
            raise FileNotFoundError(arguments[0])
        assert not frame.f_globals["__name__"].startswith(("graft", "supervisor")), (event, arguments)


def control_file(descriptor, command, *arguments, control=fcntl.fcntl, sync=os.fsync):
    return sync(descriptor) if command == fcntl.F_FULLFSYNC else control(descriptor, command, *arguments)


def reject_fsync(descriptor):
    raise AssertionError("fsync is not durable on macOS")


sys.addaudithook(reject_linux_calls)
fcntl.F_FULLFSYNC, fcntl.fcntl, os.fsync = 51, control_file, reject_fsync
