"""The narrowing of a query to the unfinished runs that can match it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from attrs import evolve

from graft.engine.census import Topic
from graft.expressions import Tree
from graft.service.queries.unfinished import CANCELLING_LANES, MISSED_LANES, Selection
from graft.statuses import FINAL, INTERRUPTED

_NOTHING: Final = Selection((), ())
_PAUSED: Final = Selection((Topic.PAUSED, Topic.INTERRUPTED), ("paused", MISSED_LANES))
_FAILURES: Final = (Topic.UNCERTAIN, Topic.OUT_OF_RETRIES, Topic.AWAITS_CODE)

_BY_FLAG: Final = {
    "failing": _NOTHING,
    "parked": Selection((Topic.AWAITS_CODE,), ()),
    "active": Selection((Topic.RUNNING,), ()),
    "queued": Selection((Topic.QUEUED,), ("slot", "key")),
}
_BY_STATUS: Final = {
    **dict.fromkeys(FINAL, _NOTHING),
    INTERRUPTED: Selection((Topic.INTERRUPTED,), ()),
    "paused": Selection((Topic.PAUSED,), ("paused", MISSED_LANES)),
    "cancelling": Selection((Topic.CANCELLING,), (CANCELLING_LANES,)),
    "queued": Selection((Topic.QUEUED, Topic.NOT_STARTED), ("slot", "key", "delay")),
    "running": Selection((Topic.RUNNING, Topic.WAITING, Topic.UNCOUNTED), ("retry", "timer")),
    "waiting": Selection(
        (Topic.WAITING, Topic.UNCOUNTED, Topic.NOT_STARTED, Topic.STRANDED, *_FAILURES),
        ("key", "run", "message", "doubt", MISSED_LANES),
    ),
}


def narrow(selection: Selection, conditions: Iterable[Tree]) -> Selection:
    """Narrow a selection by conditions that must all hold. Any one of them would do, so most are ignored."""
    narrowest = [selection]
    for condition in conditions:
        match condition:
            case ("var", str(flag)) if flag in _BY_FLAG:
                narrowest.append(_BY_FLAG[flag])
            case ("compare", ("var", "status"), (("==", ("const", str(status))),)) if status in _BY_STATUS:
                narrowest.append(_BY_STATUS[status])
            case ("compare", ("var", "paused"), (("!=", ("const", "")),)):
                narrowest.append(_PAUSED)
            case ("compare", ("var", "paused"), (("==", ("const", str(cause))),)) if cause:
                narrowest.append(_BY_STATUS[INTERRUPTED if cause == INTERRUPTED else "paused"])
            case ("compare", ("var", "name"), (("==", ("const", str(flow))),)):
                selection = evolve(selection, flow=flow)
            case ("compare", ("var", "app"), (("==", ("const", str(app))),)):
                selection = evolve(selection, app=app)
            case ("compare", ("var", "id"), (("in", ("list", *items)),)):
                if all(item[0] == "const" and isinstance(item[1], str) for item in items):
                    selection = evolve(selection, run_ids=tuple(item[1] for item in items))
    best = min(narrowest, key=lambda other: (len(other.lane_kinds), len(other.topics)))
    return evolve(selection, topics=best.topics, lane_kinds=best.lane_kinds)


def inbox_selections(*, with_signals: bool) -> list[Selection]:
    """Return the runs that may have inbox items, in the order of `graft.service.queries.inbox.urgency`."""
    routine = Selection((Topic.STRANDED,), ())
    if with_signals:
        # The runs that have missed a failover come last, since any number of them may need nothing.
        routine = Selection((Topic.STRANDED, Topic.SIGNAL), ("message", MISSED_LANES))
    return [Selection(_FAILURES, ("doubt",)), Selection((Topic.APPROVAL, Topic.PAUSED), ("paused",)), routine]
