"""The steps that an async flow awaits, and the `finally`, `except` and `__aexit__` blocks from which it does.

A `finally` block that is entered without an exception leaves no trace at run time. So the stack of each await is
recorded, and its lines are later looked up in the syntax trees of their files. A task continues the stack of the code
that has created it, since cleanup may use `gather` or a nursery.
"""

from __future__ import annotations

import ast
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from functools import lru_cache
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple

from graft.async_flows.interaction import receive
from graft.async_flows.loop import FlowLoop, Task
from graft.async_flows.pending import Sleep, StepCall
from graft.async_flows.specs import BuiltIn, PeerCall
from graft.async_flows.step_loop import StepLoop
from graft.sim.flow.review.records import AwaitedStep, Handler

MAX_INHERITED: Final = 50  # frames, since tasks may create each other without end
MAX_SEARCHED: Final = 200  # awaits, for the one that precedes a `try`
_RUNTIME: Final = ("graft", "graft_dsl", "asyncio", "contextlib", "anyio")
_PEER_COMMANDS: Final = ("start", "run", "signal", "cancel")


class _Frame(NamedTuple):
    identity: int
    code: CodeType
    line: int


_Stack = tuple[_Frame, ...]
"""The frames of user code, innermost first."""


class _Await(NamedTuple):
    call: StepCall | Sleep
    stack: _Stack
    position: int


class _Block(NamedTuple):
    """A `finally` or `except` block, and the line of its `try`."""

    keyword: str
    is_cleanup: bool
    lines: range
    try_line: int


class AwaitLog:
    """The awaits of one execution."""

    def __init__(self, loop: StepLoop) -> None:
        self._loop = loop
        self._awaits: list[_Await] = []
        self._inherited: dict[int, _Stack] = {}  # by the task's number
        start_task = loop.start_task

        def start_observed_task(*args: Any, **options: Any) -> Task:
            task = start_task(*args, **options)
            self._inherited[task.number] = self._stack()
            return task

        loop.start_task = start_observed_task  # type: ignore[method-assign]
        loop.on_await = self._add

    def _add(self, call: StepCall | Sleep) -> None:
        if not self._loop.is_draining:
            self._awaits.append(_Await(call, self._stack(), self._loop.position))

    def _stack(self) -> _Stack:
        if (task := self._loop.current_task()) is None:
            return ()
        frames = []
        frame: FrameType | None = sys._getframe()
        while frame is not None and frame.f_code is not FlowLoop.run_once.__code__:
            is_runtime = frame.f_globals.get("__name__", "").partition(".")[0] in _RUNTIME
            if not is_runtime or frame.f_code is AsyncExitStack.__aexit__.__code__:
                frames.append(_Frame(id(frame), frame.f_code, frame.f_lineno))
            frame = frame.f_back
        return (*frames, *self._inherited.get(task.number, ())[:MAX_INHERITED])

    def steps(self, run: str, label: Callable[[str, str], str], stopped_at: int) -> Iterator[AwaitedStep]:
        """Yield the awaits in order.

        Args:
            run: The id of the run.
            label: Turns that id and a path into the path in the simulation.
            stopped_at: The position of the event that has cancelled the flow, or 0.
        """
        blocks: dict[str, list[_Block]] = {}
        for number, (call, stack, position) in enumerate(self._awaits):
            is_refused = call.record is None and position >= stopped_at
            is_stopped = stopped_at > 0 and (is_refused or call.cancelled_at == stopped_at)
            handler = None
            if (found := _innermost_block(stack, blocks)) is not None:
                block, frame = found
                before = self._path_before(number, frame, block.try_line)
                handler = Handler(block.keyword, block.is_cleanup, before and label(run, before))
            path = call.path and label(run, call.path)
            yield AwaitedStep(run, path, call.spec.name, call.line, _does_work(call), handler, is_stopped)

    def _path_before(self, number: int, frame: _Frame, line: int) -> str:
        """Return the path of the last step that a frame has awaited up to a line, before the await with a number."""
        for earlier in reversed(self._awaits[max(0, number - MAX_SEARCHED) : number]):
            for other in earlier.stack:
                is_same_frame = other.identity == frame.identity and other.code is frame.code
                if is_same_frame and other.line <= line and _does_work(earlier.call):
                    return earlier.call.path
        return ""


def _does_work(call: StepCall | Sleep) -> bool:
    target = call.spec.target
    if isinstance(target, PeerCall):
        return target.operation in _PEER_COMMANDS
    return not (call.spec.is_wait or (isinstance(target, BuiltIn) and target.verb is receive))


def _innermost_block(stack: _Stack, blocks: dict[str, list[_Block]]) -> tuple[_Block, _Frame] | None:
    """Return the innermost cleanup block of a stack, or else any. `blocks` is a cache by file."""
    found = []
    for depth, frame in enumerate(stack):
        file = frame.code.co_filename
        if frame.code.co_name == "__aexit__":
            owner = stack[min(depth + 1, len(stack) - 1)]
            found.append((_Block("__aexit__", True, range(0), owner.line), owner))
            continue
        if file not in blocks:
            blocks[file] = _read_blocks(file)
        # A function that is defined in a block is not part of it.
        found += [
            (block, frame)
            for block in blocks[file]
            if frame.line in block.lines and frame.code.co_firstlineno < block.lines.start
        ]
    return max(found, key=lambda entry: entry[0].is_cleanup, default=None)


def _read_blocks(file: str) -> list[_Block]:
    try:
        return _parse_blocks(file, os.stat(file).st_mtime_ns)
    except OSError, SyntaxError, ValueError:  # The code was generated, or its file has changed.
        return []


@lru_cache(maxsize=64)
def _parse_blocks(file: str, version: int) -> list[_Block]:
    """Return the blocks of a file, inner ones first. An `except` block is cleanup if it ends with `raise`."""
    blocks = []
    for node in ast.walk(ast.parse(Path(file).read_bytes())):
        if isinstance(node, (ast.Try, ast.TryStar)):
            if node.finalbody:
                blocks.append(_Block("finally", True, _lines(node.finalbody), node.lineno))
            for handler in node.handlers:
                raises = isinstance(handler.body[-1], ast.Raise)
                blocks.append(_Block("except", raises, _lines(handler.body), node.lineno))
    return blocks[::-1]


def _lines(body: list[ast.stmt]) -> range:
    return range(body[0].lineno, (body[-1].end_lineno or body[-1].lineno) + 1)
