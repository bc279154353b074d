"""The ratchet's counter. It runs in every process that finds a copy of this file as `sitecustomize`.

Each process writes its counts, by kind and function, to `counts/` next to that copy. Library code counts for the
nearest caller in Graft. Imports do not count, so it does not matter whether bytecode was cached.

The busier the machine, the more timers would fire, and the more tasks and syncs Graft would treat as slow. So the
monotonic clocks run `SLOWDOWN` times slower.

Modules are counted too, so this imports few.
"""

import _frozen_importlib as bootstrap
import _thread
import atexit
import marshal
import os
import sys
import threading
import time

SLOWDOWN = 50
HERE = os.path.dirname(__file__)
GRAFT = (f"{HERE}/graft/", f"{HERE}/dsl/")
INSTALLED = tuple(path for path in (sys.prefix, *sys.path) if not path.startswith(HERE))
SYSTEM_MODULES = {"posix", "io", "_io", "fcntl", "_posixsubprocess"}
C_FUNCTIONS = {"fsync": "syncs", "fdatasync": "syncs"}
C_FUNCTIONS |= dict.fromkeys(["fork", "fork_exec", "posix_spawn", "posix_spawnp"], "forks")
PYTHON_FUNCTIONS = {"sync_file_system": "syncs", "ThreadCache.start_thread_soon": "hops", "Thread.start": "hops"}
PYTHON_FUNCTIONS["_Check.__init__"] = "hops"  # How many of these share a thread depends on the load.
EVENT_LOOPS = {"unrolled_run", "BaseEventLoop._run_once"}

site_modules = set(sys.modules)  # These depend on the `.pth` files of the environment.
counts = {}
is_graft = {}


def find_owner(frame, skipped=None):
    """Return the code of the nearest frame in Graft, or None if the work does not count."""
    while frame is not None:
        code = frame.f_code
        name = code.co_filename
        if name not in is_graft:
            is_graft[name] = name.startswith(GRAFT)
        if is_graft[name] and name != skipped:
            return code
        if code.co_qualname in EVENT_LOOPS or (code.co_name == "run" and name.endswith("trio/_core/_run.py")):
            return None  # The number of a loop's iterations depends on the load.
        if code.co_name == "realpath" and os.fsdecode(frame.f_locals.get("filename", "")).startswith(INSTALLED):
            return None  # Its cost depends on where the checkout is.
        frame = frame.f_back
    return None


def count(frame, event, function):
    if event == "call":
        kind = PYTHON_FUNCTIONS.get(frame.f_code.co_qualname)
    elif event == "c_call":
        kind = None
        if function.__module__ in SYSTEM_MODULES and function.__name__ != "fspath":
            kind = C_FUNCTIONS.get(function.__name__, "system")
    else:
        return
    owner = find_owner(frame)
    if owner is None:
        return
    key = ("calls", owner.co_filename, owner.co_qualname)
    counts[key] = counts.get(key, 0) + 1
    if event == "call" and owner.co_qualname == "decode_stored" and frame.f_code is owner:
        key = ("decoded", frame.f_back.f_code.co_filename, frame.f_back.f_code.co_qualname)
        counts[key] = counts.get(key, 0) + len(frame.f_locals["data"])
    if kind == "syncs" and owner.co_filename.endswith("/platform/disks.py"):
        owner = find_owner(frame, skipped=owner.co_filename)  # The caller shows which file it is.
    if kind is not None:
        key = (kind, owner.co_filename, owner.co_qualname)
        counts[key] = counts.get(key, 0) + 1


def import_uncounted(*arguments, find_and_load=bootstrap._find_and_load):
    profile = sys.getprofile()
    sys.setprofile(None)
    try:
        return find_and_load(*arguments)
    finally:
        sys.setprofile(profile)


def follow_isolated_python(event, arguments):
    """Count in the process supervisor too, whose options make Python ignore `sitecustomize`."""
    if event == "subprocess.Popen":
        command = arguments[1]
        if command[1:3] == ["-IS", "-c"]:
            command[3] = (
                f"import sys; sys.path.insert(0, {HERE!r}); import sitecustomize; del sys.path[0]; {command[3]}"
            )


def slow_down(name):
    read = getattr(time, name)
    read_ns = getattr(time, f"{name}_ns")
    setattr(time, name, lambda: read() / SLOWDOWN)
    setattr(time, f"{name}_ns", lambda: read_ns() // SLOWDOWN)


def announce():
    """Start from zero, and create an empty report, so that the ratchet waits for this process."""
    counts.clear()
    os.close(os.open(f"{HERE}/counts/{os.getpid()}", os.O_CREAT | os.O_WRONLY))


def announce_fork():
    """Skip a fork that only executes a command, since the cache would take the report for the command's output."""
    if sys._getframe(1).f_code.co_name != "fork_session":
        announce()


def report():
    sys.setprofile(None)
    with open(f"{HERE}/counts/{os.getpid()}", "wb") as file:
        marshal.dump((list(sys.modules.keys() - site_modules), counts.copy()), file)


def report_and_exit(code, exit_now=os._exit):
    try:
        report()
    finally:  # A process that tests the tracer's filter can open no file.
        exit_now(code)


def start_counted_thread(function, arguments, start=_thread.start_new_thread):
    def run():
        sys.setprofile(count)
        function(*arguments)

    return start(run, ())


if __name__ == "sitecustomize":
    slow_down("monotonic")
    slow_down("perf_counter")
    bootstrap._find_and_load = import_uncounted
    # The sizes of pools depend on the number of processors.
    os.cpu_count = lambda: 2
    os.sched_getaffinity = lambda pid: {0, 1}
    os._exit = report_and_exit
    _thread.start_new_thread = start_counted_thread
    os.register_at_fork(after_in_child=announce_fork)
    announce()
    atexit.register(report)
    sys.addaudithook(follow_isolated_python)
    threading.setprofile(count)
    sys.setprofile(count)
