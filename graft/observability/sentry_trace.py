"""The caller's Sentry trace, which a start passes to its run. Sentry is used only if the user's code imports it."""

from __future__ import annotations

import sys
from typing import Any

from graft.plan.start_context import SENTRY_BAGGAGE, SENTRY_TRACE


def sentry_trace() -> dict[str, str]:
    """Return the entries of a start's context for the current trace, if Sentry has been initialized."""
    if find_scope_class() is None:
        return {}
    sentry = sys.modules["sentry_sdk"]
    if not sentry.get_client().is_active() or not (trace := sentry.get_traceparent()):
        return {}
    return {SENTRY_TRACE: trace, SENTRY_BAGGAGE: sentry.get_baggage() or ""}


def find_scope_class() -> Any:
    """Return `sentry_sdk.Scope`, or None unless version 2 or later has been imported."""
    scope_class = getattr(sys.modules.get("sentry_sdk"), "Scope", None)
    return scope_class if hasattr(scope_class, "set_isolation_scope") else None
