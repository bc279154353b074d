"""The line-by-line difference of a file between two deployed versions."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from difflib import SequenceMatcher
from itertools import islice, takewhile
from typing import Final, Literal

import trio
from attrs import frozen

from graft.api.deployments import DeploymentView
from graft.api.protocol import RunReader
from graft.errors import UnknownFlow
from graft.use_cases.explanations.deployment_changes import read_source
from graft.utilities.safe_text import plain_text

CONTEXT_LINES: Final = 3
MAX_DIFF_LINES: Final = 2000
MAX_COMPARED_LINES: Final = 5000  # from the first difference to the last, since matching them takes quadratic time


@frozen
class DiffLine:
    """A line of a diff. A `gap` stands for unchanged lines that are left out.

    Attributes:
        old: Its number in the earlier version, if it is there.
        new: Its number in the later version, if it is there.
        text: Its contents, with control characters escaped.
    """

    change: Literal["same", "added", "removed", "gap"]
    old: int | None
    new: int | None
    text: str


@frozen
class FileDiff:
    """The differences in a file from version `against` to `version`.

    Attributes:
        lines: The first 2,000 lines of the diff. Null if the file is binary or larger than 1 MiB, or if its changes
            span more than about 5,000 lines.
    """

    path: str
    version: int
    against: int
    lines: tuple[DiffLine, ...] | None
    is_truncated: bool


async def diff_file(reader: RunReader, old: DeploymentView, new: DeploymentView, path: str) -> FileDiff:
    """Compare a file, which counts as empty in a version that lacks it. Raises UnknownFlow if both do."""
    texts: list[str | None] = []
    missing: list[UnknownFlow] = []
    for version in (old, new):
        try:
            texts.append((await read_source(reader, version, path)).text)
        except UnknownFlow as error:
            texts.append("")
            missing.append(error)
    if len(missing) == 2:
        raise missing[-1]
    before, after = texts
    lines = None if before is None or after is None else await trio.to_thread.run_sync(diff_texts, before, after)
    shown = None if lines is None else lines[:MAX_DIFF_LINES]
    return FileDiff(path, new.number, old.number, shown, shown != lines)


def diff_texts(before: str, after: str) -> tuple[DiffLine, ...] | None:
    """Return up to one line more than `MAX_DIFF_LINES`, or None if the changes are too far apart to compare."""
    old, new = _split(before), _split(after)
    start = _common_length(old, new)
    end = _common_length(old[start:][::-1], new[start:][::-1])
    start, end = max(0, start - CONTEXT_LINES), max(0, end - CONTEXT_LINES)
    old, new = old[start : len(old) - end], new[start : len(new) - end]
    if len(old) * len(new) > MAX_COMPARED_LINES**2:
        return None
    return tuple(islice(_diff_lines(old, new, start + 1), MAX_DIFF_LINES + 1))


def _split(text: str) -> list[str]:
    """Split at newlines only, as editors number lines. The last line differs from one that has a newline."""
    *lines, last = text.split("\n")
    return [f"{line}\n" for line in lines] + ([last] if last else [])


def _common_length(old: Sequence[str], new: Sequence[str]) -> int:
    return sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], zip(old, new, strict=False)))


def _diff_lines(old: Sequence[str], new: Sequence[str], first_number: int) -> Iterator[DiffLine]:
    def shown(line: str) -> str:
        return plain_text(line.removesuffix("\n").removesuffix("\r"))

    for index, hunk in enumerate(SequenceMatcher(None, old, new).get_grouped_opcodes(CONTEXT_LINES)):
        if index:
            yield DiffLine("gap", None, None, "")
        for tag, old_start, old_end, new_start, new_end in hunk:
            removed, added = range(old_start, old_end), range(new_start, new_end)
            if tag == "equal":
                pairs = zip(removed, added, strict=True)
                yield from (DiffLine("same", first_number + i, first_number + j, shown(old[i])) for i, j in pairs)
            else:
                yield from (DiffLine("removed", first_number + i, None, shown(old[i])) for i in removed)
                yield from (DiffLine("added", None, first_number + j, shown(new[j])) for j in added)
