"""A counter of Python calls for every process that finds a copy of this file as `sitecustomize` on its PYTHONPATH.

The count is a memory-mapped file next to that copy, named after the process, so reading it causes no calls. It
includes each resumption of a generator or coroutine, and no function that is written in C.

Timers cause calls too, and the busier the machine, the more of them fire during an operation. So the benchmark can slow
down the clocks and the event loops of all these processes together, through the file `clock`.
"""

import mmap
import os
import select
import struct
import sys
import threading
import time

CLOCK = struct.Struct("ddd")
"""The monotonic time of the latest change of speed, the clocks' lag until then, and their lag per second since."""


def map_file(name, size):
    with open(os.path.join(os.path.dirname(__file__), name), "a+b") as file:
        file.truncate(size)
        return mmap.mmap(file.fileno(), size)


def start_counting():
    counter = memoryview(map_file(str(os.getpid()), 8)).cast("Q")
    own_globals = globals()

    def count(frame, event, argument):
        counter[0] += frame.f_globals is not own_globals

    threading.settrace(count)
    sys.settrace(count)


def replace_clocks():
    clock = map_file("clock", CLOCK.size)
    monotonic = time.monotonic
    open_epoll = select.epoll

    def slowed(read, units_per_second):
        """Derive a clock from a single reading of the monotonic one, so that it never goes back."""
        offsets = {}

        def read_slowed(*arguments):
            if arguments not in offsets:
                offsets[arguments] = read(*arguments) / units_per_second - monotonic()
            changed_at, lag, rate = CLOCK.unpack(clock)
            now = monotonic()
            seconds = now - lag - rate * (now - changed_at) + offsets[arguments]
            return seconds if units_per_second == 1 else int(seconds * units_per_second)

        return read_slowed

    class SlowedEpoll:
        def __init__(self):
            self._epoll = open_epoll()

        def __getattr__(self, name):
            return getattr(self._epoll, name)

        def poll(self, timeout=-1, max_events=-1):
            if timeout is not None and timeout > 0:
                timeout = min(timeout / (1 - CLOCK.unpack(clock)[2]), 86_400)
            return self._epoll.poll(timeout, max_events)

    for name in ("monotonic", "perf_counter", "time", "clock_gettime"):
        setattr(time, name, slowed(getattr(time, name), 1))
        setattr(time, f"{name}_ns", slowed(getattr(time, f"{name}_ns"), 10**9))
    select.epoll = SlowedEpoll


if __name__ == "sitecustomize":
    replace_clocks()
    start_counting()
    os.register_at_fork(after_in_child=start_counting)
