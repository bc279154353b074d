"""Retry policy and backoff.

The backoff before attempt n + 1 is `min(max, initial * factor ** (n - 1))`. With full jitter, the delay is uniform in
[0, backoff] (Brooker, "Exponential Backoff and Jitter", 2015). The random number comes from the command.
"""

from __future__ import annotations

from typing import Final

from graft.engine.replay_rules import GATEWAY_ERROR_RULES, UNSTARTED_JOB_RULES, UNUSABLE_RESULT_RULES
from graft.plan import Catch, ErrorRecord, Node, Retry
from graft.plan.apps import NO_WORKER
from graft.plan.error_types import EXECUTOR_ERRORS, NOTIFY_INVALID, SERVICE_UNREADY, UNUSABLE_RESULT, is_definite
from graft.statuses import JOB_NEVER_STARTED

DEFERRAL_BACKOFF = Retry(initial_ms=1000, factor=2.0, max_ms=60_000, jitter=False)
"""The backoff of a step that reports that it cannot start yet."""

GATEWAY_ERRORS: Final = ("http.502", "http.504")
"""Errors that are uncertain only from `GATEWAY_ERROR_RULES` onwards."""

CHECK_DELAY_MS: Final = 30_000
"""The default of `check_delay`. Any interruption, even a crash, can leave a request in flight."""

INTERRUPTED: Final = ErrorRecord("cancelled", "it was cancelled while it was running")

SHORTAGE = "shortage"  # error type: the machine lacked the resources to start an attempt

_UNSENT_ERRORS: Final = ("http.connect", NOTIFY_INVALID, SERVICE_UNREADY, SHORTAGE, NO_WORKER)
"""The errors of attempts that have not sent a request or started a command."""


def find_catch(catches: tuple[Catch, ...], error: ErrorRecord) -> Catch | None:
    """Return the first catch that matches every leaf of `error`."""
    for catch in catches:
        if all(leaf.matches(catch.on) for leaf in error.leaves()):
            return catch
    return None


def may_have_happened(status: str, error: ErrorRecord | None, rules: int) -> bool:
    """Return whether an unsuccessful attempt may still have had its effect."""
    if error is not None and (
        error.type in (SHORTAGE, NO_WORKER) or (error.type == UNUSABLE_RESULT and rules < UNUSABLE_RESULT_RULES)
    ):
        return False
    if rules >= UNSTARTED_JOB_RULES and error is not None and _is_unstarted_job(error):
        return False
    if status == "failed":
        return (
            error is not None
            and not is_definite(error.type)
            and (rules >= GATEWAY_ERROR_RULES or error.type not in GATEWAY_ERRORS)
        )
    return status in ("lost", "timed_out", "cancelled")


def _is_unstarted_job(error: ErrorRecord) -> bool:
    return error.type in EXECUTOR_ERRORS and error.title.startswith(JOB_NEVER_STARTED)


def precedes_effect(error: ErrorRecord) -> bool:
    """Return whether an error shows that its attempt did not get as far as its effect."""
    return error.type in _UNSENT_ERRORS or _is_unstarted_job(error)


def check_delay_ms(node: Node) -> int:
    """Return how long after an attempt a negative check starts to count."""
    return CHECK_DELAY_MS if node.check_delay_ms is None else node.check_delay_ms


def may_retry(retry: Retry | None, attempt: int, error: ErrorRecord, rules: int) -> bool:
    """Return whether to retry after attempt number `attempt` (from 1) failed with `error`."""
    if retry is None or attempt >= retry.attempts or (error.type == UNUSABLE_RESULT and rules >= UNUSABLE_RESULT_RULES):
        return False
    return is_retryable(retry, error)


def is_retryable(retry: Retry, error: ErrorRecord) -> bool:
    """Return whether a policy covers an error. A retry repeats the work behind all members of an exception group."""
    members = error.members or (error,)
    if error.matches(retry.never) or any(member.matches(retry.never) for member in members):
        return False
    return error.matches(retry.on) or all(member.matches(retry.on) for member in members)


def may_park(retry: Retry | None, error: ErrorRecord) -> bool:
    """Return whether a step that will not be retried is parked instead of failed."""
    if retry is None or retry.then == "fail":
        return False
    return retry.then == "pause" or is_retryable(retry, error)


def delay_ms(retry: Retry, attempt: int, jitter: int, retry_after_ms: int | None = None) -> int:
    """Return the delay after `attempt`. `jitter` is a random u32; `Retry-After` is honoured up to the maximum."""
    assert attempt > 0, "attempts are numbered from 1"
    backoff, previous = float(retry.initial_ms), -1.0
    for _ in range(attempt - 1):  # repeated multiplication: the same on every machine, no libm
        if backoff == previous or backoff >= retry.max_ms:
            break
        previous, backoff = backoff, backoff * retry.factor
    ceiling = min(int(backoff), retry.max_ms)
    delay = ceiling * (jitter & 0xFFFFFFFF) // 0xFFFFFFFF if retry.jitter else ceiling
    assert 0 <= delay <= retry.max_ms, f"a backoff of {delay} ms"
    return max(delay, min(retry_after_ms, retry.max_ms)) if retry_after_ms else delay
