"""The state transition tables of steps, scopes and runs.

Any other transition raises, which quarantines the run. The tables in `docs/internals/engine.md` are generated from
these.
"""

from __future__ import annotations

from typing import Final

# Status -> transition -> new status. `reopen` is a manual retry, `doubt` means that a `once` step may have had its
# effect, and `admit` that the step acquired its concurrency key. `suspend` and `restart` apply to async flows.
STEP: Final[dict[str, dict[str, str]]] = {
    "pending": {
        "join": "ready",
        "skip": "skipped",
        "cancel": "cancelled",
        "give": "succeeded",
        "rest": "waiting",
    },
    "ready": {
        "queue": "queued",
        "open": "running",
        "wait": "waiting",
        "succeed": "succeeded",
        "fail": "failed",
        "skip": "skipped",
        "cancel": "cancelled",
        "time_out": "timed_out",
        "doubt": "uncertain",
    },
    "queued": {
        "start": "running",
        "strand": "waiting",
        "admit": "ready",
        "cancel": "cancelled",
        "time_out": "timed_out",
        "doubt": "uncertain",
    },
    "running": {
        "succeed": "succeeded",
        "fail": "failed",
        "skip": "skipped",
        "time_out": "timed_out",
        "back_off": "backing_off",
        "lose": "queued",
        "park": "waiting",
        "suspend": "waiting",
        "stop": "cancelling",
        "cancel": "cancelled",
        "doubt": "uncertain",
    },
    "uncertain": {
        "reattach": "running",
        "fail": "failed",
        "back_off": "backing_off",
        "join": "ready",
        "succeed": "succeeded",
        "lose": "queued",
        "queue": "queued",
        "park": "waiting",
        "doubt": "uncertain",
        "stop": "cancelling",
        "cancel": "cancelled",
        "time_out": "timed_out",
    },
    "cancelling": {
        "succeed": "succeeded",
        "skip": "skipped",
        "cancel": "cancelled",
        "time_out": "timed_out",
        "fail": "failed",
        "queue": "queued",
        "doubt": "uncertain",
    },
    "backing_off": {"queue": "queued", "cancel": "cancelled", "time_out": "timed_out"},
    "waiting": {
        "wait": "waiting",
        "succeed": "succeeded",
        "fail": "failed",
        "skip": "skipped",
        "join": "ready",
        "queue": "queued",
        "cancel": "cancelled",
        "time_out": "timed_out",
        "doubt": "uncertain",
    },
    "succeeded": {"reopen": "running", "restart": "ready"},
    "failed": {"reopen": "running"},
    "skipped": {},
    "cancelled": {"reopen": "running"},
    "timed_out": {"reopen": "running"},
}

# A scope: the durable nursery of a run, a group, a map or a sub-flow.
SCOPE: Final[dict[str, dict[str, str]]] = {
    "running": {
        "stop": "cancelling",
        "conclude": "concluding",
        "restart": "running",
        "undo": "undoing",
        "finalise": "finalising",
        "end": "ended",
    },
    "concluding": {
        "stop": "cancelling",
        "repeat": "running",
        "undo": "undoing",
        "finalise": "finalising",
        "end": "ended",
    },
    "cancelling": {"undo": "undoing", "finalise": "finalising", "end": "ended"},
    "undoing": {"restart": "running", "finalise": "finalising", "end": "ended"},
    "finalising": {"end": "ended"},
    "ended": {"reopen": "running"},
}

RUN: Final[dict[str, dict[str, str]]] = {
    "queued": {"start": "running", "cancel": "cancelled"},
    "running": {
        "stop": "cancelling",
        "succeed": "succeeded",
        "fail": "failed",
        "cancel": "cancelled",
        "time_out": "timed_out",
    },
    "cancelling": {"fail": "failed", "cancel": "cancelled", "time_out": "timed_out", "succeed": "succeeded"},
    "succeeded": {"reopen": "running"},
    "failed": {"reopen": "running"},
    "cancelled": {"reopen": "running"},
    "timed_out": {"reopen": "running"},
}

# The transition that leads to each final status.
ENDING: Final = {
    "succeeded": "succeed",
    "failed": "fail",
    "skipped": "skip",
    "cancelled": "cancel",
    "timed_out": "time_out",
}
