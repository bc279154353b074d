"""The parser of the reasons that are stored with steps, runs and events.

A reason is an English sentence, whose wording is frozen in `graft.statuses` because it is hashed, replayed and part of
the JSON output. Only this module takes one apart. Other code branches on `parse_reason(text).kind` and reads the
fields. A reason without fields, such as `SLEEPING`, is simply compared with its constant.

The engine branches on kinds too, so a stored reason must keep its kind, or old logs would replay differently.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final, Literal

import msgspec

from graft import statuses

Kind = Literal[
    "approval", "attributed", "awaiting", "cache_miss", "cached", "cancelled_by", "cancelled_with_call",
    "check_inconclusive", "check_verdict", "delayed", "directory_wait", "gave_up", "host_wait", "job", "key_wait",
    "member_may_still_run", "moved", "not_cached", "not_ready", "other", "paused", "peer", "placed", "pool_wait",
    "queue_paused", "resolved_by", "retried_by", "retried_with", "signal", "skipped_itself", "superseded", "uncertain",
    "unplaceable", "upgraded", "warning", "when_false", "worker_may_still_run",
]  # fmt: skip
Subkind = Literal[
    "", "exhausted", "hosts_fail", "may_be_undone", "needs_item_keys", "needs_keys", "no_app_worker",
    "parked_by_exception", "parked_by_release", "request",
]  # fmt: skip

KINDS: Final[dict[str, Kind]] = {
    statuses.APPROVAL: "approval",
    statuses.BY: "attributed",
    statuses.AWAITING: "awaiting",
    statuses.CACHE_MISS: "cache_miss",
    statuses.NOT_CACHED: "not_cached",
    statuses.CACHED: "cached",
    f"cancelled {statuses.BY}": "cancelled_by",
    statuses.CANCELLED_WITH_CALL: "cancelled_with_call",
    statuses.CHECK_INCONCLUSIVE: "check_inconclusive",
    statuses.CHECK_VERDICT_PREFIX: "check_verdict",
    statuses.DELAYED: "delayed",
    statuses.DIRECTORY_WAIT: "directory_wait",
    statuses.GAVE_UP: "gave_up",
    statuses.HOST_WAIT: "host_wait",
    statuses.JOB_PREFIX: "job",
    statuses.KEY_WAIT: "key_wait",
    statuses.MAY_STILL_RUN: "member_may_still_run",
    statuses.MOVED: "moved",
    statuses.NOT_READY: "not_ready",
    statuses.PAUSE_PREFIX: "paused",
    statuses.PEER: "peer",
    statuses.PLACED: "placed",
    statuses.POOL_WAIT: "pool_wait",
    statuses.QUEUE_PAUSED: "queue_paused",
    f"resolved {statuses.BY}": "resolved_by",
    f"retried {statuses.BY}": "retried_by",
    statuses.RETRIED_WITH: "retried_with",
    statuses.SIGNAL: "signal",
    statuses.SKIPPED_ITSELF: "skipped_itself",
    statuses.SUPERSEDED: "superseded",
    statuses.UNCERTAIN_PREFIX: "uncertain",
    statuses.UNPLACEABLE: "unplaceable",
    statuses.UPGRADE_PREFIX: "upgraded",
    statuses.WARNING_PREFIX: "warning",
    statuses.WHEN_FALSE: "when_false",
    statuses.WORKER_MAY_STILL_RUN: "worker_may_still_run",
}
"""The kinds by prefix. Invariant: no prefix starts with another, so their order does not matter."""

SUBKINDS: Final[dict[str, Subkind]] = {
    statuses.EXHAUSTED: "exhausted",
    statuses.EXCEPTION_GAVE_UP: "parked_by_exception",
    statuses.RELEASE_GAVE_UP: "parked_by_release",
    statuses.PAUSE_PREFIX + statuses.MAY_BE_UNDONE: "may_be_undone",
    statuses.PAUSE_PREFIX + statuses.NEEDS_ITEM_KEYS: "needs_item_keys",
    statuses.PAUSE_PREFIX + statuses.NEEDS_KEYS: "needs_keys",
    statuses.SIGNAL + statuses.REQUEST_PREFIX: "request",
    statuses.UNPLACEABLE + statuses.HOSTS_FAIL: "hosts_fail",
    statuses.UNPLACEABLE + statuses.NO_APP_WORKER: "no_app_worker",
}
"""The special cases of kinds, by their longer prefixes."""


class Reason(msgspec.Struct, frozen=True):
    """A parsed reason. `detail` is what follows the prefix of its kind, such as a signal's name or a prompt."""

    text: str
    kind: Kind
    subkind: Subkind
    detail: str

    @property
    def awaits_answer(self) -> bool:
        return self.kind in ("approval", "signal")

    @property
    def member(self) -> str:
        """The member on which an attempt started, or "" if the cluster had only one."""
        return self.detail if self.kind == "placed" else ""

    @property
    def due(self) -> datetime | None:
        """The time until which a run is delayed."""
        if self.kind != "delayed":
            return None
        return datetime.strptime(self.detail, statuses.DELAY_FORMAT).replace(tzinfo=UTC)

    @property
    def heading(self) -> str:
        """The part before the first colon."""
        return self.text.partition(":")[0]

    @property
    def message(self) -> str:
        """The part after the heading, such as an error's title or the cause of a skip."""
        return self.text.partition(": ")[2]

    @property
    def error(self) -> tuple[str, str]:
        """The type and the title of an error. This is meaningful only if the event ends a failed attempt."""
        if self.subkind == "exhausted":
            return self.text.rpartition(": ")[2], ""
        error_type, _, title = self.text.removeprefix(statuses.UNCERTAIN_PREFIX).partition(": ")
        return error_type, title

    @property
    def error_type(self) -> str:
        """The type of the error, or "" unless the reason has the form of one."""
        match = re.match(
            rf"{statuses.EXHAUSTED}\d+ attempts: (\S+)|(?:{statuses.UNCERTAIN_PREFIX})?([\w.-]+): ", self.text
        )
        return "" if match is None else match[1] or match[2]

    @property
    def parking_cause(self) -> str:
        """The cause for which a step has given up."""
        return self.text.removeprefix(f"{statuses.GAVE_UP}: ")

    @property
    def awaits_finalization(self) -> bool:
        """Whether a step has parked because it needs a later cluster version."""
        return statuses.NEEDS_VERSION in self.text

    @property
    def unserved_queue(self) -> str:
        """The queue that has no worker, or ""."""
        match = re.search(rf"{statuses.SERVES_QUEUE}([\w.-]+)", self.text)
        return "" if match is None else match[1]

    @property
    def warning(self) -> str:
        """The warning, which is the whole reason, or follows a cache hit or an operator's note."""
        return self.text.partition(statuses.WARNING_PREFIX)[2]

    @property
    def warnings(self) -> list[str]:
        """The parts of `warning`. A cached step can have several."""
        return self.warning.split(f"; {statuses.WARNING_PREFIX}") if self.warning else []

    @property
    def before_warning(self) -> str:
        return self.text.partition(f"; {statuses.WARNING_PREFIX}")[0]

    @property
    def outage(self) -> Reason | None:
        """The part of a job's state which says that its executor is unreachable."""
        return parse_reason(self.message) if self.message.startswith(statuses.OUTAGE_PREFIX) else None

    @property
    def before_orphan(self) -> str | None:
        """The text before the note that a lost attempt may still run on a member, or None without such a note."""
        before, note, _ = self.text.partition(statuses.MAY_STILL_RUN)
        return before if note else None

    @property
    def is_lost(self) -> bool:
        """Whether an attempt was lost with its member, whatever became of the step."""
        return statuses.LOST_MEMBER in self.text

    @property
    def counts_failed_items(self) -> bool:
        """Whether a map has failed because of its items."""
        return re.fullmatch(r"\d+ of \d+ items failed", self.text) is not None

    @property
    def skips_cleanup(self) -> bool:
        """Whether an async flow was stopped while it was parked."""
        return statuses.CLEANUP_SKIPPED in self.text

    @property
    def skips_undos(self) -> bool:
        """Whether a run has ended without undoing the steps that a forced failover may have lost."""
        return self.text.endswith(statuses.NOT_UNDONE)

    def with_status(self, status: str) -> str:
        """Return the reason after a status, unless it starts with that status."""
        return self.text if self.text.startswith(status) else f"{status} {self.text}"

    def is_cached_from(self, run_id: str, path: str) -> bool:
        """Return whether the step has reused the cached result of that step. `run_id` has no namespace."""
        return self.kind == "cached" and self.detail.startswith(f"{run_id}/{path}, ")


@lru_cache(maxsize=1024)
def parse_reason(text: str) -> Reason:
    """Parse a stored reason. Any unknown text, such as an error or a later release's reason, has the kind `other`."""
    for prefix, kind in KINDS.items():
        if text.startswith(prefix):
            return Reason(text, kind, _subkind(text), text.removeprefix(prefix))
    return Reason(text, "other", "", text)


def _subkind(text: str) -> Subkind:
    for prefix, subkind in SUBKINDS.items():
        if text.startswith(prefix):
            return subkind
    return ""


def parked_paths(waiting: str) -> list[str]:
    """Return the paths of the steps that have given up, according to a run's `waiting`."""
    entries = (entry.partition(f": {statuses.GAVE_UP}") for entry in waiting.split("; "))
    return [path for path, has_given_up, _ in entries if has_given_up]
