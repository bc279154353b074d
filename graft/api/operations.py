"""Request records for the operations that change a run. Pass them to `Service.submit`.

The snake-case class names and the field names are those of `ActRequest` in `graft.proto`, so they cannot be renamed.
No record identifies the caller: the service takes that from the transport.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final, get_args

from attrs import field, frozen

from graft.plan import Plan
from graft.plan.calls import signal_text
from graft.statuses import REQUEST_PREFIX

ALL_STEPS: Final = "*"
"""The `path` of a retry or an upgrade that repeats every step, without the cache and with new idempotency keys."""

DRY_RUN: Final = "dry-run"
"""The `data` of an upgrade that is only checked. It is always rejected, so that no layer takes it for a change."""

DRY_RUN_PASSED: Final = "this was a dry run: the upgrade passed its checks"  # the message of that `RunConflict`
SAME_PLAN: Final = "already uses this plan"  # ends the message for an upgrade that would change nothing
INVALID_UPGRADE_DATA: Final = "the data of an upgrade must be a list of node paths"


@frozen
class Resume:
    """A request to continue an interrupted or paused run. See `Client.resume`."""

    run_id: str


@frozen
class Retry:
    """A request to run failed steps again. See `Client.retry`."""

    run_id: str
    path: str | None = None
    reason: str = ""
    force: bool = False
    stale: Sequence[str] = field(default=(), kw_only=True)  # the paths of further steps of a finished run to rerun
    generation: int = field(default=0, kw_only=True)  # the generation that the run must have, or 0 for any
    no_triggers: bool = field(default=False, kw_only=True)  # for a finished run, as in `graft.api.starts.Start`


@frozen
class Redo:
    """A request to rewind an app's run to before its first step on a release. See `Client.redo`."""

    run_id: str
    release: str
    repeat: Sequence[str] = ()
    reason: str = ""
    force: bool = field(default=False, kw_only=True)
    generation: int = field(default=0, kw_only=True)  # as in `Retry`


@frozen
class Upgrade:
    """A request to migrate a run to a new version of its flow. See `Client.upgrade`."""

    run_id: str
    plan: Plan
    base: str = ""
    keep: Sequence[str] = ()
    reason: str = ""
    # The paths of nodes to run again. A dry run has `DRY_RUN`, or `{DRY_RUN: paths}`.
    data: list[str] | str | dict[str, list[str]] | None = None
    path: str | None = None  # a step of a finished run to rerun from, as in `Retry`
    force: bool = False  # likewise
    stale: Sequence[str] = field(default=(), kw_only=True)  # likewise
    no_triggers: bool = field(default=False, kw_only=True)  # likewise


def is_dry_run(data: object) -> bool:
    """Return whether the `data` of an `Upgrade` asks only for its checks."""
    return data == DRY_RUN or (isinstance(data, dict) and data.keys() == {DRY_RUN})


@frozen
class Resolve:
    """A request to record whether an uncertain step took effect. See `Client.resolve`."""

    run_id: str
    path: str
    answer: str
    result: str = ""
    reason: str = ""


@frozen
class Approve:
    """A request to grant an approval. See `Client.approve`."""

    run_id: str
    path: str
    data: Any = None
    reason: str = ""
    id: str = ""


@frozen
class Reject:
    """A request to deny an approval, or to reject the message that has parked a run. See `Client.reject`."""

    run_id: str
    path: str
    reason: str = ""
    id: str = ""
    force: bool = False


@frozen
class Signal:
    """A request to deliver a signal to a run. See `Client.signal`."""

    run_id: str
    name: str = field(converter=signal_text)
    data: Any = None
    id: str = ""
    changed_fields: Sequence[str] = field(default=(), kw_only=True)  # as in `graft.api.starts.Message`


@frozen
class Request:
    """A request to deliver a request to an async flow. `Service.reply` returns its reply. See `Client.request`."""

    run_id: str
    name: str
    data: Any = None
    id: str = ""
    changed_fields: Sequence[str] = field(default=(), kw_only=True)  # as in `graft.api.starts.Message`


@frozen
class Cancel:
    """A request to cancel a run or one of its steps. See `Client.cancel`."""

    run_id: str
    path: str | None = None
    reason: str = ""


@frozen
class Pause:
    """A request to stop starting new steps in a run. See `Client.pause`."""

    run_id: str
    reason: str = ""


@frozen
class Unpause:
    """A request to continue a run that a user paused. See `Client.unpause`."""

    run_id: str
    reason: str = ""


@frozen
class ChooseKeys:
    """A request to choose the idempotency keys of a restored run. See `Client.choose_keys`."""

    run_id: str
    keys: str
    reason: str = ""
    force: bool = False


@frozen
class Dismiss:
    """A request to stop listing a failed run as failing. See `Client.dismiss`."""

    run_id: str
    reason: str = ""
    problems_digest: str = field(default="", kw_only=True)


Repair = Resume | Retry | Redo | Upgrade
Operation = (
    Resume
    | Retry
    | Redo
    | Upgrade
    | Resolve
    | Approve
    | Reject
    | Signal
    | Request
    | Cancel
    | Pause
    | Unpause
    | ChooseKeys
    | Dismiss
)
_NAMES: Final = {record: re.sub(r"\B(?=[A-Z])", "_", record.__name__).lower() for record in get_args(Operation)}
OPERATIONS: Final[dict[str, type[Operation]]] = {name: record for record, name in _NAMES.items()}


REOPENING: Final = frozenset({"retry", "redo", "upgrade"})
CONTINUING: Final = REOPENING | {"resume", "unpause", "choose_keys", "cancel"}
"""Operations by which a remote client moves an interrupted run to the server's environment."""


def operation_name(operation: Operation) -> str:
    """Return the operation's key in `OPERATIONS`."""
    return _NAMES[type(operation)]


def answer_id(operation: Operation) -> str:
    """Return the id under which a run remembers a signal or a request, or "" if there is none."""
    if isinstance(operation, Request) and operation.id:
        return REQUEST_PREFIX + operation.id
    return operation.id if isinstance(operation, Signal) else ""
