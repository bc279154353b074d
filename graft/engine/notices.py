"""Notices: problems of a run that need a user's attention, although the run does not wait for one.

Most inbox items are derived from a waiting step, and disappear with it. A payment that may have been made, or a message
that was never read, matters just as much after its run has ended. So a notice is part of the run's record, and a row in
the `keys` table lets the inbox find that record without a scan. Retention keeps a run while it has notices.

A notice lasts until a user dismisses the run, or until the code that added it withdraws it. It survives a retry.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from graft.engine.records import NONE, Notice, Run, Step, noticed_key, run_key
from graft.engine.replay_rules import NOTICE_RULES
from graft.engine.state import State

MAX_NOTICES: Final = 100
"""The most notices of one run. One more stands for all the others, so that its record stays small."""

MAX_TEXT: Final = 500

OVERFLOW: Final = "more"
OVERFLOW_TEXT: Final = f"the run had more than {MAX_NOTICES} notices; check all its steps before you dismiss it"


def add(s: State, run: Run, kind: str, text: str, step: Step | None = None) -> None:
    """Add a notice about a run or one of its steps. It replaces any earlier one of the same kind and subject.

    Args:
        kind: The `InboxItem.kind`.
        text: What has happened, and what to do about it. The path of `step` is displayed in front of it.
    """
    if s.meta.rules < NOTICE_RULES:
        return
    others = _others(run, kind, step)
    if len(others) >= MAX_NOTICES and len(others) == len(run.notices):
        kind = OVERFLOW
        text = OVERFLOW_TEXT
        step = None
        others = _others(run, kind, step)
    notice = Notice(kind, text[:MAX_TEXT], s.meta.clock, s.index, *_subject(step))
    _store(s, run, [*others, notice])


def has(run: Run, kind: str, step: Step | None = None) -> bool:
    """Return whether a run has a notice of this kind and subject."""
    return len(_others(run, kind, step)) < len(run.notices)


def withdraw(s: State, run: Run, kind: str, step: Step | None = None) -> None:
    """Remove the notice of this kind and subject, if there is one."""
    _store(s, run, _others(run, kind, step))


def dismiss(s: State, run: Run, index: int) -> None:
    """Remove the notices that were added up to a log index."""
    _store(s, run, (notice for notice in run.notices if notice.log_index > index))


def _subject(step: Step | None) -> tuple[int, int]:
    return (0, NONE) if step is None else (step.scope, step.ordinal)


def _others(run: Run, kind: str, step: Step | None) -> list[Notice]:
    identity = (kind, *_subject(step))
    return [notice for notice in run.notices if (notice.kind, notice.scope, notice.ordinal) != identity]


def _store(s: State, run: Run, notices: Iterable[Notice]) -> None:
    notices = tuple(notices)
    if notices == run.notices:
        return
    s.edit(run)
    run.notices = notices
    s.write("keys", noticed_key(run.no), run_key(run.no) if notices else None)
