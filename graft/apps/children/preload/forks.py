"""The life of a forked child: it first gives up what it must not share with the worker, and ends without a teardown.

What the import has created belongs to the worker. Exit handlers and finalizers would, for example, delete a temporary
directory that the other children still use. So a child ends like one of `multiprocessing`, but also flushes its files.
"""

from __future__ import annotations

import atexit
import faulthandler
import fcntl
import gc
import io
import logging
import os
import signal
import socket
import stat
import sys
import threading
import traceback
import weakref
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NoReturn

from attrs import frozen

from graft.api import exit_codes
from graft.apps.app import App
from graft.apps.children.preload.leftovers import Descriptor
from graft.apps.children.preload.random_state import RandomState
from graft.apps.children.preload.telemetry import find_batch_processors
from graft.apps.children.serving import serve_parent
from graft.sdk.functions import shutdown
from graft.security.keys.variables import without_master_key
from graft.use_cases.connections.interrupts import Interrupts
from graft.worker.hosts.__main__ import install_signal_handlers
from graft.worker.processes.process_table import TAG


@frozen
class Inheritance:
    """The state that each child inherits from the worker's import."""

    app: App
    random_state: RandomState
    positions: Mapping[Descriptor, int]  # in the regular files that are open
    files: Sequence[io.IOBase]


def run_fork(inheritance: Inheritance, channel: socket.socket, tag: str) -> NoReturn:
    """Be a child, which starts with all signals blocked."""
    code = exit_codes.FAILED
    try:
        try:
            _separate(inheritance, tag)
            code = serve_parent(channel, lambda _: inheritance.app)
        except SystemExit as request:
            if request.code is None or isinstance(request.code, int):
                code = request.code or exit_codes.SUCCEEDED
            else:
                print(request.code, file=sys.stderr)
        except BaseException:  # noqa: ASYNC103 - The interpreter would do the same.
            traceback.print_exc()
        _finish(inheritance)
    finally:
        os._exit(code)


def find_files(objects: Iterable[Any]) -> list[io.IOBase]:
    """Return the file objects that may hold unwritten data."""
    kinds = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)
    return [candidate for candidate in objects if issubclass(type(candidate), kinds)]


def read_positions(descriptors: Iterable[Descriptor]) -> dict[Descriptor, int]:
    """Return the positions in regular files, which the worker moves for as long as a fork shares them."""
    positions = {}
    for descriptor in descriptors:
        if descriptor.kind == stat.S_IFREG:
            with suppress(OSError):  # Some files of the kernel have no position.
                positions[descriptor] = os.lseek(descriptor.number, 0, os.SEEK_CUR)
    return positions


def flush_files(files: Iterable[io.IOBase]) -> None:
    for file in files:
        with suppress(OSError, ValueError):  # It is closed, or cannot be written.
            file.flush()


def _separate(inheritance: Inheritance, tag: str) -> None:
    _reset_exit_handlers()
    inheritance.random_state.reseed()
    for descriptor, position in inheritance.positions.items():
        _reopen(descriptor, position)

    for name in os.environb.keys() - without_master_key(os.environb).keys():
        del os.environb[name]
    os.environ[TAG] = tag

    faulthandler.enable(2)  # A task that crashes prints its Python stack.
    install_signal_handlers()
    if isinstance(getattr(signal.getsignal(signal.SIGALRM), "__self__", None), Interrupts):
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def _reset_exit_handlers() -> None:
    """Drop the import's exit handlers, except those that are registered once and also serve this process's objects."""
    atexit._clear()
    for processor in find_batch_processors().values():
        atexit.register(processor.shutdown)
    for finalizer in list(weakref.finalize._registry):  # type: ignore[attr-defined]
        finalizer.atexit = False
    weakref.finalize._registered_with_atexit = False  # type: ignore[attr-defined]
    if (module := sys.modules.get("multiprocessing.util")) is not None:
        atexit.register(module._exit_function)  # It skips the finalizers of other processes.


def _reopen(descriptor: Descriptor, position: int) -> None:
    """Give this process its own position in a file, and its own `flock`."""
    number = descriptor.number
    flags = fcntl.fcntl(number, fcntl.F_GETFL)
    own = os.open(descriptor.path, flags & (os.O_ACCMODE | os.O_APPEND | os.O_NONBLOCK | os.O_SYNC))
    os.lseek(own, position, os.SEEK_SET)
    os.dup2(own, number, inheritable=os.get_inheritable(number))
    os.close(own)


def _finish(inheritance: Inheritance) -> None:
    """Do the parts of the interpreter's exit that concern only this process."""
    threading._shutdown()  # type: ignore[attr-defined]
    atexit._run_exitfuncs()
    gc.collect()
    # The exit handlers of Graft, Sentry and `logging` were among those of the import.
    shutdown()
    flush_files([*inheritance.files, *find_files(gc.get_objects()), sys.stdout, sys.stderr])  # type: ignore[list-item]
    logging.shutdown()
    if flush_events := getattr(sys.modules.get("sentry_sdk"), "flush", None):
        flush_events()
