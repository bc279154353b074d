"""Process inspection, through `/proc` on Linux and psutil elsewhere."""

from __future__ import annotations

import os
import time

from graft.platform import LINUX
from graft.platform.clocks import boottime

if not LINUX:
    import psutil

TICKS = os.sysconf("SC_CLK_TCK")
EXEC_SECONDS = 0.1  # how long to wait for a program that is being loaded from a slow disk
_PR_SET_CHILD_SUBREAPER = 36
_PF_EXITING = 0x4
_SIGKILL_BIT = 1 << 8

Row = tuple[int, int, int]


def start_clock() -> float:
    """Return the seconds on the clock that process start times refer to."""
    return boottime() if LINUX else time.time()


def process_status(pid: int) -> tuple[bool, int] | None:
    """Return whether a process is a zombie and when it started, in `TICKS` of `start_clock`, or None if it is gone."""
    if LINUX:
        fields = _stat(pid)
        return (fields[0] in b"ZX", int(fields[19])) if fields else None
    try:
        process = psutil.Process(pid)
        # On macOS, `create_time` shifts when the clock is set. psutil keeps the kernel's value to identify a process.
        started = (psutil.MACOS and getattr(process, "_ident", (pid, None))[1]) or process.create_time()
        return process.status() in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD), int(started * TICKS)
    except psutil.ZombieProcess:
        return True, 0
    except psutil.Error:
        return None


def start_time(pid: int) -> int:
    """Return the start time that distinguishes a process from others with its PID, or 0 if it has exited."""
    status = process_status(pid)
    return 0 if status is None or status[0] else status[1]


def starved_seconds() -> float:
    """Return how long this thread has waited for a CPU so far, or 0 if the system does not report that."""
    try:
        with open("/proc/thread-self/schedstat", "rb") as statistics:
            return int(statistics.read().split()[1]) / 1e9
    except OSError:
        return 0.0


def resident_bytes() -> int:
    """Return the resident memory of this process."""
    if LINUX:
        return int(_read("/proc/self/statm").split()[1]) * os.sysconf("SC_PAGE_SIZE")
    return int(psutil.Process().memory_info().rss)


def is_exiting(pid: int) -> bool:
    """Return whether a process has exited or, as far as the system tells, is about to."""
    if not LINUX:
        return not start_time(pid)
    fields = _stat(pid)
    if not fields or fields[0] in b"ZX":
        return True
    # Linux turns a fatal signal into a pending SIGKILL, even before the process runs again.
    return bool(int(fields[6]) & _PF_EXITING or int(fields[28]) & _SIGKILL_BIT)


def processes(zombies: bool = False) -> list[Row]:
    """Return `(pid, parent, group)` for every process."""
    if LINUX:
        stats = ((int(name), _stat(int(name), 3)) for name in os.listdir("/proc") if name.isdigit())
        return [(pid, int(stat[1]), int(stat[2])) for pid, stat in stats if stat and (zombies or stat[0] not in b"ZX")]
    rows = []
    for pid in filter(None, psutil.pids()):  # `getpgid(0)` would be our own group
        try:
            process = psutil.Process(pid)
            if zombies or process.status() != psutil.STATUS_ZOMBIE:
                rows.append((pid, process.ppid(), os.getpgid(pid)))
        except psutil.Error, OSError:
            continue
    return rows


def parent_of(pid: int) -> int:
    """Return the parent of a process, or 0 if it has none or is gone."""
    if not LINUX:
        return next((parent for process, parent, _ in processes() if process == pid), 0)
    fields = _stat(pid, 2)
    return int(fields[1]) if fields else 0


def is_descendant(pid: int, ancestor: int) -> bool:
    """Return whether a process is a child of another one, or a child of a descendant."""
    while pid := parent_of(pid):
        if pid == ancestor:
            return True
    return False


def children_of(pid: int) -> set[int]:
    """Return the children of a process's main thread, 50 times faster than a full scan.

    If the kernel does not expose them, return {0}, which matches no process.
    """
    try:
        return set(map(int, _read(f"/proc/{pid}/task/{pid}/children").split())) if LINUX else {0}
    except OSError:
        return {0}


def initial_variables(pid: int) -> dict[bytes, bytes]:
    """Return the variables that a process started with; empty if the system does not reveal them."""
    if not LINUX:
        try:
            return {os.fsencode(name): os.fsencode(value) for name, value in psutil.Process(pid).environ().items()}
        except psutil.Error, OSError:
            return {}
    deadline = time.monotonic() + EXEC_SECONDS
    try:
        while not (block := _read(f"/proc/{pid}/environ")) and _is_in_exec(pid) and time.monotonic() < deadline:
            time.sleep(0.001)
    except OSError:
        return {}
    pairs = (pair.partition(b"=") for pair in reversed(block.split(b"\0")) if pair)  # the first duplicate wins
    return {name: value for name, _, value in pairs}


def is_foreground(pid: int) -> bool:
    """Return whether a process exists and is not a background job of its controlling terminal."""
    if LINUX:
        groups = _stat(pid)[2:6:3]
    else:
        import subprocess

        command = ["ps", "-o", "pgid=", "-o", "tpgid=", "-p", str(pid)]
        try:
            groups = subprocess.run(command, capture_output=True, check=False).stdout.split()
        except OSError:
            return False
    return len(groups) == 2 and (groups[0] == groups[1] or int(groups[1]) <= 0)


def group_exists(group: int) -> bool:
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    except PermissionError:  # on macOS, the group holds only zombies
        return LINUX
    return True


def become_subreaper() -> bool:
    """Adopt orphaned descendants from now on. Return False if the system cannot do that."""
    if LINUX:
        from _ctypes import call_function, dlopen, dlsym  # `ctypes` itself would take 2 ms

        call_function(dlsym(dlopen(None, 0), "prctl"), (_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))  # type: ignore[arg-type]
    return LINUX


def watch_exit(pid: int) -> int | None:
    """Return a descriptor that becomes readable when the process exits, or None if unsupported."""
    try:
        return os.pidfd_open(pid)
    except AttributeError, OSError:
        return None


def boot_id() -> str:
    """Return a string that changes with every boot, or "" if it is unknown."""
    if LINUX:
        try:
            return _read("/proc/sys/kernel/random/boot_id").decode().strip()
        except OSError:
            return ""
    import ctypes

    sysctl = getattr(ctypes.CDLL(None), "sysctlbyname", None)
    value, size = ctypes.create_string_buffer(64), ctypes.c_size_t(64)
    if sysctl is not None and sysctl(b"kern.bootsessionuuid", value, ctypes.byref(size), None, ctypes.c_size_t()) == 0:
        return value.value.decode()
    return f"{int(psutil.boot_time()):x}"  # also changes when the clock is set


def signal_name(number: int) -> str:
    """Return the name of one of this system's signals, such as `SIGKILL`, or `SIG35` if it has none."""
    import signal

    try:
        return signal.Signals(number).name
    except ValueError:
        return f"SIG{number}"


def _is_in_exec(pid: int) -> bool:
    """Return whether a process's environment only appeared empty because `exec` was in progress."""
    if not (fields := _stat(pid)):
        return False
    size, code, start, end = (int(fields[number - 3]) for number in (23, 26, 50, 51))
    return size > 0 and (code == 0 or start < end)  # vsize, startcode, env_start, env_end


def _stat(pid: int, splits: int = -1) -> list[bytes]:
    """Return the fields of proc_pid_stat(5) from the third on, or none if the process is gone."""
    try:
        return _read(f"/proc/{pid}/stat").rpartition(b")")[2].split(None, splits)  # the name may contain brackets
    except OSError:
        return []


def _read(path: str) -> bytes:
    with open(path, "rb", buffering=0) as stream:
        return stream.readall()


def count_wakeups(pid: int, thread_id: int) -> int | None:
    """Return how often a thread has gone to sleep, or None if it is not in that process or the kernel does not say."""
    try:
        with open(f"/proc/{pid}/task/{thread_id}/status", "rb") as status:
            fields = status.read().partition(b"\nvoluntary_ctxt_switches:")[2].split(maxsplit=1)
    except OSError:
        return None
    return int(fields[0]) if fields else None
