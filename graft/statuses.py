"""Statuses and reasons, shared by the engine, the queries, the CLI and the docs.

Identifiers and reason strings are stored in the log and matched by clients, so they must never change. Only the
descriptions in the tables may be reworded. `graft.reasons` parses the reasons.
"""

from __future__ import annotations

from typing import Final, Literal

import msgspec

OutcomeStatus = Literal["succeeded", "failed", "skipped", "deferred", "cancelled", "timed_out", "lost", "suspended"]
"""The outcome of an attempt. `skipped` and `deferred` are requested by the step itself, with the reason as the error's
title. `lost` means that its process died or lost its lease, so its progress is unknown. `suspended` is the outcome of
an async flow's function that waits for its calls.
"""
SUSPENDED: Final = "suspended"


class StatusInfo(msgspec.Struct, frozen=True):
    """The properties of a status. `plain` is the ASCII fallback for `symbol`."""

    meaning: str
    symbol: str
    plain: str
    is_final: bool = False
    is_bad: bool = False
    is_active: bool = False


STATUSES: Final[dict[str, StatusInfo]] = {
    "failed": StatusInfo("failed, and will not be retried", "✗", "x", is_final=True, is_bad=True),
    "timed_out": StatusInfo("exceeded its own timeout; counts as failed", "✗", "x", is_final=True, is_bad=True),
    "uncertain": StatusInfo(
        "may run only once and may already have taken effect; waiting for its `check` or `graft resolve`",
        "?",
        "?",
        is_active=True,
    ),
    "waiting": StatusInfo(
        "waiting for a timer, a user or an eligible member; see the reason", "◌", "w", is_active=True
    ),
    "cancelling": StatusInfo("cancellation was requested and is in progress", "●", "*", is_active=True),
    "backing_off": StatusInfo(
        "an attempt failed or was deferred; the next one starts after the backoff",
        "↻",
        "~",
        is_active=True,
    ),
    "running": StatusInfo("an attempt is running, or its scope is open", "●", "*", is_active=True),
    "succeeded": StatusInfo("its result is recorded", "✓", "+", is_final=True),
    "cancelled": StatusInfo("cancelled, directly or with its scope", "⊘", "c", is_final=True),
    "skipped": StatusInfo("skipped by its join rule, its `when` or its own code", "–", "-", is_final=True),
    "queued": StatusInfo("waiting for a worker slot, a pool or its turn", "○", "o"),
    "ready": StatusInfo("its join rule is met; an expression is being evaluated", "·", "."),
    "pending": StatusInfo("some dependencies have not finished", "·", "."),
}
"""Step statuses, in display order. Runs use a subset."""

FINAL: Final[frozenset[str]] = frozenset(status for status, info in STATUSES.items() if info.is_final)
BAD: Final[frozenset[str]] = frozenset(status for status, info in STATUSES.items() if info.is_bad)
ACTIVE: Final[frozenset[str]] = frozenset(status for status, info in STATUSES.items() if info.is_active)


# Pause reasons. A paused run starts no steps, and its deadlines are suspended.

Pause = Literal["person", "interrupted", "store_full", "internal"]
MANUAL: Final = "person"
INTERRUPTED: Final = "interrupted"
STORE_FULL: Final = "store_full"
INTERNAL: Final = "internal"
PAUSES: Final[dict[Pause, str]] = {
    "person": "paused by a user",
    "interrupted": "its process exited; continue it with `graft resume`",
    "store_full": "the store is nearly full; the run resumes when space is freed",
    "internal": "an internal error in Graft, reported with the log entry that caused it",
}
PAUSE_PREFIX: Final = "paused "  # in a run's reason; followed by the note of its pause, such as the next three
NEEDS_KEYS: Final = "by a forced failover: a message waits for `graft choose-keys`"
NEEDS_ITEM_KEYS: Final = "for a choice of idempotency keys: "  # followed by the doubtful items of a map
MAY_BE_UNDONE: Final = "by a forced failover: the old primary may have undone its steps"


# Reasons that the engine records for steps. Those of join rules are in `graft.plan.joins`.

DELAYED: Final = "is delayed until "
DELAY_FORMAT: Final = "%Y-%m-%d %H:%M:%S UTC"
PLACED: Final = "on "  # followed by the member
KEY_WAIT: Final = "waits for its turn"  # prefix
TRIGGER_WAIT: Final = "waiting: "  # prefix of a trigger's `problem` that is only a wait for complete files
DIRECTORY_WAIT: Final = "waits for the flow's directory"  # prefix
NEEDS_VERSION: Final = "this step needs cluster version "  # prefix of the cause for which an async flow has parked
POOL_WAIT: Final = "waits for pool"  # prefix
QUEUE_PAUSED: Final = "its queue is paused: "  # followed by the queue
SUPERSEDED: Final = "a later one took its place"  # prefix
SKIPPED_ITSELF: Final = "the step skipped itself"  # prefix
NOT_CACHED: Final = "not cached: "  # followed by the cause
CACHE_MISS: Final = "ran because "  # followed by a change that only the worker can see
BY: Final = "by "  # followed by the user who acted; a verb such as "cancelled" may precede it
UPGRADE_PREFIX: Final = "upgraded "  # followed by the user and the change
CANCELLED_WITH_CALL: Final = "cancelled with its call in run "  # followed by the id of the parent
SLEEPING: Final = "sleeping"
DEADLINE: Final = "until its block ends or times out"  # of a deadline's timer in an async flow
SLEPT: Final = "slept"
EXPIRED: Final = "expired"
BETWEEN_ITERATIONS: Final = "between two rounds"
UNPLACEABLE: Final = "unplaceable: "  # followed by the missing resource
HOSTS_FAIL: Final = "worker hosts cannot start on "  # followed by the member and the cause
NO_APP_WORKER: Final = "no worker of the app "  # follows UNPLACEABLE; followed by the app and its release
SERVES_QUEUE: Final = "serves the queue "  # follows NO_APP_WORKER and the app; followed by the queue
MOVED: Final = "moved to release "  # followed by the release
HOST_LOST: Final = "its worker host terminated: "  # prefix of an error's title; followed by the cause
HOST_WAIT: Final = "waited for a private host for "  # followed by the duration
PLACEABLE: Final = "a member can run it"
APPROVAL: Final = "approval: "  # followed by the prompt
SIGNAL: Final = "signal: "  # followed by the signal name
PEER: Final = "run: "  # followed by the id of the run that the step waits for
REQUEST_PREFIX: Final = "request:"  # of the signal name and of the answer id of a request
PARTLY_UNDONE: Final = "partly_undone"  # a replaced map item was undone, and the undo step runs again
NO_ANSWER: Final = "nobody answered in time"
ITEM_EXPIRED: Final = "an approval timed out"  # of a map of approvals that has succeeded nevertheless
AWAITING: Final = "awaiting "  # followed by the source lines at which an async flow's function is suspended
CANCELLED_BY_FLOW: Final = "cancelled by its flow"
RESTARTED: Final = "restarted with an empty history"
LOST_MEMBER: Final = "lost_member"
NOT_READY: Final = "it cannot start yet: "  # followed by the reason from `can_start`
NOT_SELECTED: Final = "not asked for"
WHEN_FALSE: Final = "`when` said no: "  # followed by the condition
BLOCKED_BY_FAILURE: Final = "blocked by a failure"
NEED_FAILED: Final = "a need failed"  # in a strict run, at any distance (`graft.plan.blocking`)
NEED_UNANSWERED: Final = "a wait before it timed out"
NOTHING_CAUGHT: Final = "nothing was caught"
CAUGHT: Final = "a failure started it"
FINALLY_FAILED: Final = "a finally step failed"
LOST_RACE: Final = "another need was faster"
CACHED: Final = "taken from "  # followed by the origin of a cached result
REUSED: Final = "taken from an earlier run"
NOTHING_TO_UNDO: Final = "nothing to undo"
FAILED_UNCHECKED: Final = "it may run only once, and may have taken effect before it failed"
EARLIER_GENERATION: Final = "it may run only once, and ran in an earlier generation of the run"
UNCERTAIN_PREFIX: Final = "it may have happened: "  # followed by the uncertain step's error
CHECK_VERDICT_PREFIX: Final = "its check says "  # followed by the verdict
CHECK_INCONCLUSIVE: Final = "its check cannot tell whether it happened"
CHECK_DELAYED: Final = "no effect was found yet, but the request may still be in progress"
CONFIRMED_EARLIER: Final = "it took effect in an earlier generation of the run"
RECLAIMED: Final = "its worker has reconnected"
LATE_RESULT: Final = "its worker reported the result late"
POSSIBLE_EFFECT: Final = "possible_effect"  # the kind of notice for a finished `once` step without a result
UNUSED_RESULT: Final = "unused_result"  # the kind of notice for one that is known to have taken effect
NOT_UNDONE: Final = "any steps that it did not reach may have run before the forced failover, and were not undone"
MAY_STILL_RUN: Final = "a lost attempt may still be running on member "  # followed by the member and a hint
WORKER_MAY_STILL_RUN: Final = "a lost attempt may still be running on its worker"  # followed by a hint
ORPHAN_STOPPED: Final = "the lost attempt has stopped, and may have had its effect"
HOLDS_END: Final = "waiting for the thread of a stopped attempt to return, so that the next run does not overlap it"
AWAITS_THREAD: Final = "waiting for the thread of a stopped attempt to return; `graft retry` starts it anyway"
THREAD_RETURNED: Final = "the thread has returned, or its worker has left"
THREAD_LOST: Final = "the thread's worker was lost"
JOB_PREFIX: Final = "job "  # followed by the id and state of an external job
JOB_NEVER_STARTED: Final = "the job never started"  # prefix of an error's title
POD_DELETED: Final = "the Pod was deleted while its Job remains"  # in the title of an `executor.failed`
OUTAGE_PREFIX: Final = "cannot reach the executor "  # follows the state of a job and a colon
RESENT: Final = "an equal message from before the run was retried or upgraded is delivered too, so both count"
WARNING_PREFIX: Final = "warning: "  # in the reason of a step that has succeeded; followed by its first warning
IGNORED_KEY: Final = "the message has a key that is ignored"  # prefix of a warning
PARKED: Final = "parked"  # the label of a run that its code cannot continue; not a stored status
GAVE_UP: Final = "gave up"  # prefix; the step is parked for an operator
EXHAUSTED: Final = f"{GAVE_UP} after "  # followed by the number of attempts and the error's type
RELEASE_GAVE_UP: Final = f"{GAVE_UP} on this release: "  # followed by the cause; another release may continue the step
EXCEPTION_GAVE_UP: Final = f"{GAVE_UP} on an exception: "  # followed by its title; the flow has `on_error="park"`
CLEANUP_SKIPPED: Final = "the flow's own cleanup did not run"  # in the reason of a function that was cancelled
NO_CLEANUP: Final = f"{CLEANUP_SKIPPED}, because its release could not continue it"  # suffix
NO_CLEANUP_WHILE_PARKED: Final = f"{CLEANUP_SKIPPED}, because it was parked"  # suffix, outside an app
DISCARDED: Final = "discarded"  # the stored outcome of a message that was set aside, or that a user has rejected
RESOLVED: Final = "resolved by a person"
RETRIED_WITH: Final = "retried with run "  # precedes the id of the parent that has reopened a run
REOPENED: Final = "retried by a person"
UPGRADED: Final = "the run was moved to another plan, by which it begins anew"
STOPPED_OUTSIDE: Final = "the worker was told to stop it"
NEVER_STARTED: Final = "its scope ended before"
TIMEOUT: Final = "timeout"
TOTAL_TIMEOUT: Final = "total_timeout"
FINALLY_TIMEOUT: Final = "the time for finally was over"


class RejectionReason(msgspec.Struct, frozen=True):
    """A reason for rejecting a request. If `is_transient`, a retry may succeed, possibly on another member."""

    meaning: str
    is_transient: bool = False


REJECTION_REASONS: Final[dict[str, RejectionReason]] = {
    "not_leader": RejectionReason("this member is not the leader", is_transient=True),
    "no_leader": RejectionReason("the cluster currently has no leader", is_transient=True),
    "no_quorum": RejectionReason("a majority of voters is not responding", is_transient=True),
    "not_ready": RejectionReason("the member is still starting", is_transient=True),
    "deposed": RejectionReason("this member lost leadership before it could respond", is_transient=True),
    "transferring": RejectionReason("a leadership transfer is in progress", is_transient=True),
    "lost": RejectionReason("another leader overwrote the request", is_transient=True),
    "unknown": RejectionReason(
        "the leader changed before the request was committed; it may still take effect", is_transient=True
    ),
    "stopping": RejectionReason("the process is stopping", is_transient=True),
    "stopped": RejectionReason("this member has stopped", is_transient=True),
    "overloaded": RejectionReason("too many requests are pending", is_transient=True),
    "rate_limited": RejectionReason("the caller has exceeded its rate limit"),
    "timed_out": RejectionReason("the leader did not respond in time"),
    "too_large": RejectionReason("the request exceeds the size limit"),
    "too_many_streams": RejectionReason("the connection has reached its limit of concurrent requests"),
    "store_full": RejectionReason("the store is nearly full, so new work is rejected"),
    "no_secret": RejectionReason("the member cannot read the secret of a webhook trigger"),
    "invalid": RejectionReason("the request is invalid"),
    "unsupported": RejectionReason("not every member supports this version"),
    "version_too_old": RejectionReason("this requires a newer cluster version: see `graft member finalize-upgrade`"),
    "unknown_plan": RejectionReason("the member does not have the plan; the client must upload it"),
    "unknown_member": RejectionReason("there is no such member"),
    "not_a_member": RejectionReason("the requesting member was removed or never joined"),
    "incarnation_in_use": RejectionReason("this incarnation has already been a member of the cluster"),
    "duplicate": RejectionReason("another process is running as this member, from a copy of its directory"),
    "replaced": RejectionReason("this data directory has been replaced by another"),
    "busy": RejectionReason("another membership change is in progress"),
    "too_early": RejectionReason("the leader has not committed anything yet"),
    "damaged": RejectionReason("a damaged log entry must be repaired first"),
    "not_caught_up": RejectionReason("the member has not caught up"),
    "no_voter": RejectionReason("the cluster would have no voter"),
    "no_change": RejectionReason("the cluster is already in the requested state"),
    "history_changed": RejectionReason("a forced failover has invalidated the cursor of a watch"),
    "leader_alive": RejectionReason("a leader is alive"),
    "quorum_unreachable": RejectionReason(
        "too few of the remaining voters are up: remove the members that are down first"
    ),
}
"""Descriptions by `Rejected.reason`."""

TRANSIENT_REASONS: Final = frozenset(
    reason for reason, rejection in REJECTION_REASONS.items() if rejection.is_transient
)
