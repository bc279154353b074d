"""Join rules, which decide from the statuses of a node's dependencies whether it runs.

The engine applies a rule as dependencies finish, and the compiler uses it to find results that may be absent. A node
without dependencies always runs. To add a rule, extend `Join` and `RULES`.

Under the default rule, a skip that a failure has caused counts as that failure: see `graft.plan.blocking`.

Skip reasons are stored in replicated state, so their wording must not change.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal, get_args

import msgspec

from graft.statuses import NEED_FAILED

READY: Final = "ready"

Join = Literal["none_failed", "all_succeeded", "all_done", "any_succeeded", "any_failed"]
JOINS: Final[tuple[Join, ...]] = get_args(Join)
DEFAULT_JOIN: Final = "none_failed"

Decide = Callable[[int, int, int, int], str | None]
"""(needs, succeeded, failed, skipped) -> READY, a skip reason, or None while undecided.

A cancelled dependency counts as failed, or as skipped if it lost a race.
"""


def none_failed(needs: int, ok: int, bad: int, skipped: int) -> str | None:
    if bad:
        return NEED_FAILED
    if ok + skipped < needs:
        return None
    return READY if ok or not needs else "all needs were skipped"


def all_succeeded(needs: int, ok: int, bad: int, skipped: int) -> str | None:
    if bad or skipped:
        return "a need did not succeed"
    return READY if ok == needs else None


def all_done(needs: int, ok: int, bad: int, skipped: int) -> str | None:
    return READY if ok + bad + skipped == needs else None


def any_succeeded(needs: int, ok: int, bad: int, skipped: int) -> str | None:
    if ok:
        return READY
    return "no need succeeded" if bad + skipped == needs and needs else (None if needs else READY)


def any_failed(needs: int, ok: int, bad: int, skipped: int) -> str | None:
    if bad or not needs:
        return READY
    return "no need failed" if ok + skipped == needs else None


class Rule(msgspec.Struct, frozen=True):
    """A join rule. A race cancels its unfinished dependencies."""

    decide: Decide
    doc: str
    is_race: bool = False


RULES: Final[dict[Join, Rule]] = {
    "none_failed": Rule(none_failed, "all have finished, none failed, and at least one succeeded"),
    "all_succeeded": Rule(all_succeeded, "all succeeded"),
    "all_done": Rule(all_done, "all have finished, with any status"),
    "any_succeeded": Rule(
        any_succeeded,
        "the first one succeeded; the others are cancelled, unless another node waits for them",
        is_race=True,
    ),
    "any_failed": Rule(any_failed, "the first one failed"),
}
