"""Hooks for subinterpreters, which have neither this interpreter's import path nor its audit hooks.

What they do cannot be observed, so each use raises an audit event, for the cache and the simulator's sandbox.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from typing import Any, Final
from weakref import WeakSet

from graft.worker.python.import_hooks import when_imported

USE_INTERPRETER: Final = "graft.use_interpreter"


@functools.cache
def hook_interpreters() -> None:
    """Install the hooks, for the life of this process."""
    when_imported("concurrent.interpreters", _patch_interpreter)
    # A pool's thread may belong to another step than the job.
    when_imported("concurrent.futures.interpreter", lambda module: _watch(module.InterpreterPoolExecutor, "submit"))


def _patch_interpreter(module: Any) -> None:
    execute = module.Interpreter.exec
    prepared = WeakSet[object]()

    def share_path(interpreter: object) -> None:
        if interpreter not in prepared:
            path = [entry for entry in sys.path if isinstance(entry, str)]
            execute(interpreter, f"__import__('sys').path[:0] = {path!r}")
            prepared.add(interpreter)

    for name in ("exec", "call", "call_in_thread"):
        _watch(module.Interpreter, name, share_path)


def _watch(cls: type, name: str, prepare: Callable[[object], None] = lambda _: None) -> None:
    @functools.wraps(original := getattr(cls, name))
    def call(self: object, /, *args: Any, **kwargs: Any) -> Any:
        sys.audit(USE_INTERPRETER)
        prepare(self)
        return original(self, *args, **kwargs)

    setattr(cls, name, call)
