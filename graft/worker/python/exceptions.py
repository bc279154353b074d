"""Conversion of exceptions from user code into step failures."""

from __future__ import annotations

import linecache
import sys
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from types import FrameType, TracebackType

from graft.errors import import_hint
from graft.plan import ErrorRecord
from graft.plan.error_types import classes_of
from graft.usercode.raised_exceptions import as_raised
from graft.usercode.skip import CannotStart, Skip
from graft.worker.failures import StepDeferred, StepFailure, StepSkipped
from graft.worker.logs.tracebacks import user_traceback

MAX_FRAMES = 12
MAX_CAUSES = 20  # per exception group
MAX_DEPTH = 5  # nesting of causes
_SET_LOOP = 'if the step needs {0}, set `event_loop = "{1}"` on its node, or use `@task(event_loop="{1}")`'
_NEEDS_ASYNCIO = f"async steps run on Trio unless they clearly use asyncio: {_SET_LOOP.format('asyncio', 'asyncio')}"
_NEEDS_TRIO = _SET_LOOP.format("Trio", "trio")
HINTS = {
    "no running event loop": _NEEDS_ASYNCIO,
    "no current event loop": _NEEDS_ASYNCIO,
    "trio.run received unrecognized yield message": _NEEDS_ASYNCIO,
    "must be called from async context": _NEEDS_TRIO,
    "Task got bad yield": _NEEDS_TRIO,
    " as __main__.": "another process cannot import what a script or a notebook defines; move it to a module",
}

_GRAFT = str(Path(__file__).resolve().parents[2])

MakeCause = Callable[[str, str, str, tuple[ErrorRecord, ...]], ErrorRecord]


def to_failure(error: BaseException, base: Path, make_cause: MakeCause, prefix: str = "") -> StepFailure:
    """Convert an exception to a step failure. `make_cause` builds the redacted records of its causes."""
    group, error = error, as_raised(error)
    while isinstance(group, BaseExceptionGroup) and group is not error and user_traceback(group) is None:
        group = group.exceptions[0]  # from a nursery of Graft's
    detail = "\n".join(filter(None, (_remaining_lines(error), format_frames(error.__traceback__, base), _hint(error))))
    failure = StepFailure(_type(error), prefix + _title(error), detail, cause=_causes(error, base, make_cause, 1))
    failure.classes = classes_of(type(error))
    if isinstance(error, BaseExceptionGroup):
        failure.members = tuple({member.classes: member for member in _members(error)}.values())
    failure.exception, failure.group = error, group if isinstance(group, BaseExceptionGroup) else None
    return failure


def classify_exception(error: BaseException, base: Path, make_cause: MakeCause) -> StepFailure:
    """Convert an exception from a step's function to a failure, a skip or a deferral."""
    raised = as_raised(error)
    if isinstance(raised, StepFailure):  # from `ctx.keep`
        return raised
    if isinstance(raised, Skip):
        kind = StepDeferred if isinstance(raised, CannotStart) else StepSkipped
        return kind(_type(raised), _message(raised).strip().partition("\n")[0], _remaining_lines(raised))
    return to_failure(error, base, make_cause)


def _members(group: BaseExceptionGroup[BaseException]) -> Iterator[ErrorRecord]:
    """Yield a record for each exception in a group, however deeply it is nested."""
    for error in map(as_raised, group.exceptions):
        if isinstance(error, BaseExceptionGroup):
            yield from _members(error)
        else:
            yield ErrorRecord(_type(error), "", classes=classes_of(type(error)))


def _causes(error: BaseException, base: Path, make_cause: MakeCause, depth: int) -> tuple[ErrorRecord, ...]:
    if depth > MAX_DEPTH:
        return ()
    if isinstance(error, BaseExceptionGroup):
        causes: list[BaseException] = list(error.exceptions[:MAX_CAUSES])
    else:
        chained = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
        causes = [chained] if chained is not None else []
    records = []
    for cause in map(as_raised, causes):
        detail = "\n".join(filter(None, (_remaining_lines(cause), format_frames(cause.__traceback__, base))))
        records.append(make_cause(_type(cause), _title(cause), detail, _causes(cause, base, make_cause, depth + 1)))
    return tuple(records)


def _type(error: BaseException) -> str:
    return f"python.{type(error).__name__}"


def _message(error: BaseException) -> str:
    try:
        if isinstance(error, BaseExceptionGroup):
            return f"{error.message} ({len(error.exceptions)} errors)"
        if isinstance(error, KeyError) and len(error.args) == 1:
            return f"no key {error.args[0]!r}"
        return str(error)
    except Exception as str_error:  # a faulty `__str__`
        return f"(its message cannot be read: {type(str_error).__name__})"


def _title(error: BaseException) -> str:
    first = _message(error).strip().partition("\n")[0]
    return f"{type(error).__name__}: {first}" if first else type(error).__name__


def _remaining_lines(error: BaseException) -> str:
    return _message(error).strip().partition("\n")[2]


def _hint(error: BaseException) -> str:
    if isinstance(error, ImportError):
        return import_hint(sys.executable)
    text = _message(error) + (_message(error.__cause__) if error.__cause__ is not None else "")  # libraries wrap errors
    return next((hint for fragment, hint in HINTS.items() if fragment in text), "")


def format_frames(traceback: TracebackType | None, base: Path) -> str:
    """Format the frames in user code, outermost first, plus the innermost frame unless it is Graft's."""
    frames = []
    while traceback is not None:
        frames.append((traceback.tb_frame, traceback.tb_lineno))
        traceback = traceback.tb_next
    return format_stack(frames, base)


def format_stack(frames: list[tuple[FrameType, int]], base: Path) -> str:
    """Format frames with their line numbers like `format_frames`."""
    return format_locations([(frame.f_code.co_filename, line, frame.f_code.co_name) for frame, line in frames], base)


def format_locations(locations: list[tuple[str, int, str]], base: Path, *, with_source: bool = True) -> str:
    """Format the file, line number and function of each frame like `format_frames`."""
    rows = [(file, line, name, _is_user_code(file)) for file, line, name in locations]
    shown = [row for index, row in enumerate(rows) if row[3] or (index == len(rows) - 1 and not _is_graft_code(row[0]))]
    lines = []
    for file, line_number, name, _ in shown[-MAX_FRAMES:]:
        lines.append(f"{_relative_path(file, base)}:{line_number} in {name}")
        if with_source and (source := linecache.getline(file, line_number).strip()):
            lines.append(f"    {source}")
    return "\n".join(lines)


def _is_graft_code(file: str) -> bool:
    return file.startswith(_GRAFT)


def _is_user_code(file: str) -> bool:
    if _is_graft_code(file) or file.startswith("<frozen"):
        return False
    return "site-packages" not in file and not file.startswith(_libraries())


def _relative_path(file: str, base: Path) -> str:
    try:
        return str(Path(file).relative_to(base.resolve()))
    except ValueError:
        return file


@cache
def _libraries() -> tuple[str, ...]:
    import sysconfig  # rarely needed

    return tuple({sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "purelib", "platlib")})
