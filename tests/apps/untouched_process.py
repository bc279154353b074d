"""A script that runs an app, and prints the names of the state of its process that Graft has changed meanwhile."""

import asyncio
import builtins
import concurrent.futures
import gc
import logging
import multiprocessing
import os
import pdb
import random
import resource
import signal
import socket
import sqlite3
import ssl
import subprocess
import sys
import threading
import time
import warnings
from dataclasses import dataclass

import graft

NAMESPACES = [
    *(asyncio, builtins, concurrent.futures.ThreadPoolExecutor, logging.Logger, multiprocessing.Process, os, pdb.Pdb),
    *(random, socket, socket.socket, sqlite3, ssl.SSLSocket, subprocess.Popen, sys, threading.Thread, time, warnings),
]
changed = set()


def state():
    """Return the state of the process. All but `callHandlers` must also be intact while a step runs."""
    values = {
        f"{namespace.__name__}.{name}": value
        for namespace in NAMESPACES
        for name, value in list(vars(namespace).items())
        if callable(value) or name.strip("_").startswith("std")
    }
    del values["Logger.callHandlers"]
    return values | {
        "descriptors": [os.fstat(number).st_ino for number in range(3)],
        "directory": os.getcwd(),
        "environment": dict(os.environ),
        "import hooks": [*sys.meta_path, *sys.path_hooks],
        "import path": list(sys.path),
        "gc": (gc.get_threshold(), gc.get_freeze_count()),
        "gc callbacks": list(gc.callbacks),
        "limits": resource.getrlimit(resource.RLIMIT_NOFILE),
        "logging": (list(logging.root.handlers), logging.root.level),
        "random": random.getstate(),
        "signals": [signal.getsignal(number) for number in signal.valid_signals()],
        "switch interval": sys.getswitchinterval(),
        "thread exceptions": threading.excepthook,
        "warning filters": list(warnings.filters),
    }


def compare():
    now = state()
    changed.update(name for name in before if now.get(name) != before[name])


def audit(event, arguments):
    if event == "sys.addaudithook":
        changed.add("audit hooks")


app = graft.App("shop", release="r1")


@dataclass
class Cart:
    count: int = 1


@graft.task(cache={"ttl": "1h", "key": ["inputs"]})
def pack(cart: Cart) -> Cart:
    print("printed by a task")
    compare()
    return cart


@graft.task
async def ship(cart: Cart) -> Cart:
    compare()
    return cart


@graft.flow
def deliver(cart: Cart):
    return ship(ship(cart))


@app.flow
async def order(cart: Cart):
    await graft.shell("true")
    await graft.step("inline", compare)
    return await deliver(await pack(cart))


@app.flow
def without_function():
    return ship(Cart())


async def main():
    async with app:
        assert await graft.arun(without_function) == Cart()
        compare()
        print("changed before an async flow:", sorted(changed))
        assert await graft.arun(order, {"cart": Cart(2)}) == Cart(2)


_, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (256, hard_limit))
gc.disable = lambda: changed.add("gc.disable")
sys.addaudithook(audit)
logging_methods = (logging.Logger.callHandlers, logging.Handler.handle)
before = state()
asyncio.new_event_loop().run_until_complete(main())  # `asyncio.run` sets a signal handler.
compare()
assert (logging.Logger.callHandlers, logging.Handler.handle) == logging_methods
graft.shutdown()
print("changed:", sorted(changed))
