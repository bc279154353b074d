"""The health of cluster members, and waiting for one to become ready or for a planned failover."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from graft.errors import GraftError, NoQuorum, NotReady, Unreachable
from graft.utilities.safe_text import plain_text

if TYPE_CHECKING:
    from graft.api.membership import MemberView
    from graft.client import Client

SILENT_SECONDS = 2.0
POLL_SECONDS = 0.2
NO_SUCH_MEMBER = "there is no such member"
HINTS = {
    NO_SUCH_MEMBER: "see `graft member ls`",
    "it is draining": "return it to service with `graft member drain NAME --undo`",
}
"""Hints for a timeout, by the reason why the member was not ready."""


async def wait_until_ready(
    client: Client, name: str, seconds: float, notify: Callable[[str], None] = lambda _: None
) -> MemberView:
    """Wait until a member has joined and is ready, and return it. Raises GraftError on timeout.

    Only contact with the leader after this call counts, because a dead member stays live until its lease expires.
    """
    import trio

    target_index, problem, notified = 0, "the cluster did not respond", False
    start = trio.current_time()
    with trio.move_on_after(seconds):
        while True:
            waited = trio.current_time() - start
            try:
                members = await client.members()
            except (NoQuorum, NotReady, Unreachable) as error:
                problem = error.message
            else:
                target_index = target_index or max((member.match for member in members), default=0)
                member = next((member for member in members if member.id == name), None)
                problem = NO_SUCH_MEMBER if member is None else unready_reason(member, target_index, waited)
                if member is not None and not problem:
                    return member
                if member is None and not notified:
                    notified = True
                    notify(plain_text(f"there is no member {name} yet: waiting for it to join"))
            await trio.sleep(POLL_SECONDS)
    raise GraftError(f"{name} has not joined after {seconds:g} s: {problem}", hint=HINTS.get(problem, "check its log"))


def unready_reason(member: MemberView, target_index: int, waited: float) -> str:
    """Return why the member is not ready, or "" if it is.

    `target_index` is 0 until a leader reports one. `waited` is the time in seconds from the start of the wait to the
    request that returned `member`.
    """
    state = member_health(member)
    if state != "live":
        return f"it is {state}"
    if member.role == "learner":
        return "it is a learner, and becomes a voter once it has caught up"
    if not target_index or member.heard_seconds is None:
        return "no leader reports its progress"
    if member.match < target_index:
        return f"it has the log up to {member.match}, not {target_index}"
    return "" if member.heard_seconds <= waited else "it has not responded to the leader since the wait started"


def member_health(member: MemberView) -> str:
    """Return the member's health. Without a quorum it is "unknown"."""
    if member.unknown:
        return "unknown"
    if not member.live:
        return "down"
    if is_silent(member):
        return "silent"
    if member.draining:
        return "draining"
    return "unusable" if member.host_failure else "live"


def is_silent(member: MemberView) -> bool:
    """Return whether the leader has lost contact with the member, which may still hold its lease."""
    return member.heard_seconds is not None and member.heard_seconds > SILENT_SECONDS


async def fail_over(
    client: Client,
    regions: Sequence[str],
    seconds: float,
    notify: Callable[[str], None],
    *,
    allow_missing_files: bool = False,
) -> str:
    """Drive a failover to its end and return the final message. Raises GraftError after about `seconds`.

    A request is never abandoned at the deadline, since the operator could not tell whether the roles were swapped.
    """
    import trio

    deadline, reported = trio.current_time() + seconds, ""
    while not (progress := await client.advance_failover(*regions, allow_missing_files=allow_missing_files)).is_done:
        if trio.current_time() >= deadline:
            raise GraftError(
                f"the failover is not complete after {seconds:g} s ({progress.text})",
                hint="keep both regions running, and repeat the command to continue",
            )
        if progress.text != reported:
            reported = progress.text
            notify(plain_text(reported))
    return progress.text
