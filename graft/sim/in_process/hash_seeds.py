"""Replay of async flows under other hash seeds, which change the order of sets of strings.

A process cannot change its hash seed, so each seed has a subprocess. They are compared with each other, and not with
this process: its seed is random, and a test may have patched it. So a finding does not depend on where it is replayed.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
import weakref
from collections.abc import Iterable
from contextlib import suppress
from typing import IO, Any, Final

from graft.errors import GraftError, UsageError
from graft.platform.launcher import start_python
from graft.sim.in_process.histories import History, Problem, replay
from graft.sim.in_process.nondeterminism import ModuleState, Readings
from graft.sim.in_process.program import Importing, Program

HASH_SEEDS: tuple[int, ...] = (1, 2, 3, 4, 5, 6)  # all agree on the order of two strings with a probability of 1/32
# Imports are most of a subprocess's life, and they leave no garbage to collect.
_COMMAND: Final = (
    "import gc, pickle, sys; gc.disable(); sys.path[:] = pickle.load(sys.stdin.buffer); "
    f"from {__name__} import serve; gc.freeze(); gc.enable(); serve()"
)
_FIX: Final = "iterate over `sorted(…)` instead of a set, and do not use `hash()`"


class HashSeeds:
    """The subprocesses for one flow. They start on first use, and exit when this is closed or collected."""

    def __init__(self, importing: Importing) -> None:
        self._importing = importing
        self._processes: list[subprocess.Popen[bytes]] = []
        self._passed = set[object]()
        self.close = weakref.finalize(self, _stop, self._processes)

    def check(self, histories: Iterable[History], *, is_sampled: bool) -> Problem | None:
        """Replay histories. If `is_sampled`, skip those with the lines and about the length of one that passed."""
        for history in histories:
            shape = (history.node.action.summary(), frozenset(history.lines), len(history.entries).bit_length())
            if history.lines and not (is_sampled and shape in self._passed):
                if (problem := self._compare(history)) is not None:
                    return problem
                self._passed.add(shape)
        return None

    def _compare(self, history: History) -> Problem | None:
        if not self._processes:
            self._processes += map(self._start, HASH_SEEDS)
        try:
            for process in self._processes:
                _send(process.stdin, history)
            differences = [pickle.load(process.stdout) for process in self._processes]  # type: ignore[arg-type]
        except EOFError, BrokenPipeError:
            raise UsageError("a process that replays the flow with another hash seed has exited") from None
        for error in (difference for difference in differences if isinstance(difference, GraftError)):
            raise error
        if len(set(differences)) <= 1:
            return None
        text = f"the flow depends on the order of a set, so a replay in another process diverges: {max(differences)}"
        return Problem("replay", "hash seed", text, _FIX)

    def _start(self, seed: int) -> subprocess.Popen[bytes]:
        process = start_python(
            "-c",
            _COMMAND,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=os.environ | {"PYTHONHASHSEED": str(seed)},
            start_new_session=True,  # this process handles Ctrl-C
        )
        _send(process.stdin, [os.path.abspath(entry) for entry in sys.path])
        _send(process.stdin, self._importing)
        return process


def _send(stream: IO[bytes] | None, value: Any) -> None:
    assert stream is not None
    pickle.dump(value, stream)
    stream.flush()


def _stop(processes: list[subprocess.Popen[bytes]]) -> None:
    for process in processes:
        with suppress(BrokenPipeError), process:
            process.kill()


def serve() -> None:
    """Replay each history from standard input, and write how it differs."""
    requests, program = sys.stdin.buffer, Program()
    with os.fdopen(os.dup(1), "wb") as responses, open(os.devnull, "w") as null, suppress(EOFError):
        os.dup2(null.fileno(), 1)  # a module may print while it is imported
        program.importing = pickle.load(requests)
        while True:
            history, variables = pickle.load(requests), ModuleState()
            try:
                program.resolve(history.node, history.base)
                variables.add(program.modules)
                _send(responses, replay(program, history, Readings(0, 0.0, history.readings)))
            except GraftError as error:
                _send(responses, UsageError(error.message, hint=error.hint))
            variables.restore()
