"""Pages and searches of a run's logs, merged from the slices of all members."""

from __future__ import annotations

import heapq
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from operator import attrgetter
from typing import Annotated, Any, Final

import msgspec
from attrs import astuple

from graft.api.inspection import (
    END_OF_LOG,
    MAX_LINE,
    MAX_LOG_FILES,
    MAX_PAGE,
    LocatedLine,
    LogPosition,
    LogQuery,
    LogSlice,
    take_page,
)
from graft.api.logs import LogLine, ReplayFilter
from graft.api.protocol import RunReader
from graft.errors import UsageError
from graft.use_cases.explanations.inspection.records import LogMatch, LogMatches, LogPage

START: Final = "start"
"""The cursor of the start of a log."""
MAX_OFFSETS: Final = MAX_LOG_FILES * 3 // 2  # a cursor also remembers some files that are no longer merged

_Offset = Annotated[int, msgspec.Meta(ge=0, le=1 << 53)]


def _encode(value: object) -> str:
    return urlsafe_b64encode(msgspec.msgpack.encode(value)).decode().rstrip("=")


def _decode(cursor: str, kind: Any) -> Any:
    try:
        return msgspec.msgpack.decode(urlsafe_b64decode(cursor + "=="), type=kind)
    except ValueError:
        raise UsageError("the log cursor is invalid", hint="pass a cursor from an earlier response") from None


def _page_cursor(offsets: Mapping[str, int], anchor: str, time: str = "") -> str:
    return _encode((time, anchor, {bytes.fromhex(file): offset for file, offset in offsets.items()}))


def _position(cursor: str) -> tuple[str, str, dict[str, int]]:
    """Return the `time`, `anchor` and `offsets` of a `LogQuery`. Without a cursor, that is the end of the log."""
    if cursor in ("", START):
        return "" if cursor else END_OF_LOG, "", {}
    time, anchor, offsets = _decode(cursor, tuple[str, str, dict[bytes, _Offset]])
    return time, anchor, {file.hex(): offset for file, offset in offsets.items()}


async def read_log_page(
    reader: RunReader,
    run_id: str,
    path: str = "",
    *,
    before: str = "",
    after: str = "",
    limit: int = MAX_PAGE,
    nested: bool = False,
) -> LogPage:
    """Return the lines before or after a cursor, or else the last ones. Raises UsageError for an invalid cursor."""
    if before and after:
        raise UsageError("`before` and `after` cannot be combined")
    (time, anchor, known), reverse = _position(before or after), not after
    slices = await reader.log_slices(
        LogQuery(run_id, path, known, time, reverse, limit=limit, anchor=anchor, nested=nested)
    )
    streams = [part.lines for part in (slices[::-1] if reverse else slices)]
    lines, _ = take_page(heapq.merge(*streams, key=attrgetter("line.time"), reverse=reverse), limit)
    lines = lines[::-1] if reverse else lines
    sizes = {file: size for part in slices for file, size in part.sizes.items()}
    offsets = {file: offset for part in slices for file, offset in part.offsets.items()}
    absent = [(file, offset) for file, offset in known.items() if file not in offsets]
    offsets.update(islice(absent, max(0, MAX_OFFSETS - len(offsets))))
    first = offsets | {located.file: located.start for located in reversed(lines)}
    last = offsets | {located.file: located.end for located in lines}
    return LogPage(
        lines=tuple(filter(ReplayFilter().is_new, (located.line for located in lines))),
        before=_page_cursor(first, anchor) if any(first[file] for file in sizes) else None,
        after=_page_cursor(last, anchor),
        has_more=any(last[file] < size for file, size in sizes.items()),
        size=sum(sizes.values()),
        warnings=_warnings(slices),
    )


async def read_last_lines(
    reader: RunReader, run_id: str, path: str, count: int, matches: Callable[[LogLine], bool]
) -> list[LogLine] | None:
    """Read backwards to the last `count` matching lines. Return None if pages would omit or shorten any of them.

    A line that is stored in several chunks counts once.
    """
    found: list[LogLine] = []
    offsets: dict[str, int] = {}
    replays = ReplayFilter()
    limit = count
    while count:
        slices = await reader.log_slices(LogQuery(run_id, path, offsets, END_OF_LOG, reverse=True, limit=limit))
        newest_first = heapq.merge(*(part.lines for part in slices[::-1]), key=attrgetter("line.time"), reverse=True)
        page, has_more = take_page(newest_first, limit)
        if _warnings(slices) or any(located.end - located.start > MAX_LINE for located in page):
            return None
        for located in page:
            if count and replays.is_new(located.line) and matches(located.line):
                found.append(located.line)
                count -= not located.line.continues
        if not (has_more or any(part.has_more for part in slices)):
            break
        offsets = {file: offset for part in slices for file, offset in part.offsets.items()}
        offsets |= {located.file: located.start for located in page}
        limit = MAX_PAGE
    return found[::-1]


async def search_logs(
    reader: RunReader,
    run_id: str,
    path: str,
    text: str,
    cursor: str,
    limit: int,
    *,
    nested: bool = False,
    level: str = "",
) -> LogMatches:
    """Return a page of the lines that contain `text`, in any case. Raises UsageError for an invalid cursor."""
    resume = LogPosition(*_decode(cursor, tuple[str, str, _Offset])) if cursor else None
    query = LogQuery(run_id, path, search=text, resume=resume, limit=limit, nested=nested, level=level)
    slices = await reader.log_slices(query)
    lines, has_more = take_page(heapq.merge(*(part.lines for part in slices), key=_end_position), limit)
    has_more, replays = has_more or any(part.has_more for part in slices), ReplayFilter()
    matches = (LogMatch(located.line, _match_cursor(located)) for located in lines if replays.is_new(located.line))
    return LogMatches(
        tuple(matches), _encode(astuple(_end_position(lines[-1]))) if has_more else None, _warnings(slices)
    )


def _match_cursor(located: LocatedLine) -> str:
    """Return the position before a line, and after the lines of other files with the same timestamp."""
    return _page_cursor({located.file: located.start}, located.line.path, located.line.time + END_OF_LOG)


def _end_position(located: LocatedLine) -> LogPosition:
    return LogPosition(located.line.path, located.file, located.end)


def _warnings(slices: Sequence[LogSlice]) -> tuple[str, ...]:
    warnings = [warning for part in slices for warning in part.warnings]
    if omitted := sum(part.omitted for part in slices):
        warnings.append(
            f"the logs of {omitted} earlier steps are not shown; select a step, search, or download the log"
        )
    return tuple(warnings)
