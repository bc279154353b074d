"""The join rules: what a node does when some of its needs have ended. A rule is one row of `RULES`.

A node without needs always runs. A rule sees how many needs there are and how many ended in which way, and answers
`READY`, a reason to skip, or None (not decided yet). The engine asks it as needs end. The language asks it before
anything runs: `outcomes` is what can become of a node at all, which says where a result may be absent. So a new rule
needs a name in `Join` and a row here, and nothing anywhere else.

The reasons are part of the replicated state: another wording gives old logs another state.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal, get_args

import msgspec

READY: Final = "ready"

Join = Literal["none_failed", "all_succeeded", "all_done", "any_succeeded", "any_failed"]
JOINS: Final[tuple[Join, ...]] = get_args(Join)
DEFAULT_JOIN: Final = "none_failed"

Decide = Callable[[int, int, int, int], str | None]
"""(needs, succeeded, bad, skipped) -> READY, a reason to skip, or None while it is not decided. A cancelled need counts
as bad, unless it lost a race (`Rule.is_race`): that is as neutral as a skip."""


def none_failed(needs: int, ok: int, bad: int, skipped: int) -> str | None:
    if bad:
        return "a need failed"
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
    """`doc`: when the node runs. `is_race`: the needs that have not ended by then are cancelled. `since`: the cluster's
    version from which on every member knows it."""

    decide: Decide
    doc: str
    is_race: bool = False
    since: int = 1


RULES: Final[dict[Join, Rule]] = {
    "none_failed": Rule(none_failed, "all have ended, none failed, and at least one succeeded"),
    "all_succeeded": Rule(all_succeeded, "all succeeded"),
    "all_done": Rule(all_done, "all have ended, however they did"),
    "any_succeeded": Rule(
        any_succeeded,
        "the first one succeeded; the others are cancelled, unless another node waits for them",
        is_race=True,
    ),
    "any_failed": Rule(any_failed, "the first one failed"),
}
