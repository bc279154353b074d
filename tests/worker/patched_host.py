"""A worker host with the limits and the clock that a test chose. See `limits.host_arguments`."""

import importlib
import json
import runpy
import sys
from functools import partial

import trio

if __name__ == "__main__":
    limits, has_clock = json.loads(sys.argv.pop())
    for name, seconds in limits.items():
        module, _, constant = name.rpartition(".")
        setattr(importlib.import_module(module), constant, seconds)
    if has_clock:
        from trio.testing import MockClock

        trio.run = partial(trio.run, clock=MockClock(rate=1))
    runpy.run_module("graft.worker.hosts", run_name="__main__", alter_sys=True)
