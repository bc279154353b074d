"""Translation between a caller's names and stored names (`graft.namespaces`).

Requests are qualified and responses are unqualified, so front ends work the same way in every namespace.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any, Final

from attrs import evolve

from graft.namespaces import DEFAULT_NAMESPACE, unqualified
from graft.plan import Plan

_RUN: Final = ("run_id", "name", "schedule", "alias", "starter", "awaited_run")
QUALIFIED_FIELDS: Final = {
    "AddedNodes": ("plan",),
    "AppView": ("name",),
    "CachedView": ("node", "run_id"),
    "Deploy": ("plan",),
    "DeploymentSummary": ("name",),
    "DeploymentView": ("summary", "content", "triggers"),
    "EventSlice": ("events",),
    "EventView": ("run_id",),
    "FiringView": ("run_id",),
    "InboxItem": ("run_id", "name"),
    "ItemsSucceeded": ("run_id",),
    "MatchedValueView": ("run_id",),
    "MomentView": ("run_id",),
    "NamedQueueView": ("app",),
    "QueueView": ("flow",),
    "ResourceView": ("name", "holders"),
    "RunCheck": ("run_id",),
    "RunOutcome": ("run_id",),
    "RunOutline": ("view",),
    "RunSummary": _RUN,
    "RunView": (*_RUN, "plan", "hooks", "added", "templates"),
    "ScheduleView": ("name", "flow", "past"),
    "StartOutcome": ("run_id",),
    "StartedSlice": ("runs",),
    "Template": ("plan",),
    "TriggerView": ("firings", "deliveries", "values"),
}
"""The fields of each response record that hold stored names. Classes are listed by name to avoid importing them."""


def localize[T](namespace: str, response: T) -> T:
    """Remove the namespace from a name, a response record, or a sequence of them."""
    return response if namespace == DEFAULT_NAMESPACE else _localize(response)


def localize_stream[T](namespace: str, responses: AsyncGenerator[T]) -> AsyncGenerator[T]:
    async def localized() -> AsyncGenerator[T]:
        async with aclosing(responses):
            async for response in responses:
                yield _localize(response)  # noqa: ASYNC119 - closed by its caller

    return responses if namespace == DEFAULT_NAMESPACE else localized()


def _localize(value: Any) -> Any:
    if isinstance(value, str):
        return unqualified(value)
    if isinstance(value, (list, tuple)):
        return type(value)(map(_localize, value))
    if isinstance(value, Plan):
        return evolve(value, namespace=DEFAULT_NAMESPACE)
    fields = QUALIFIED_FIELDS.get(type(value).__name__)
    return evolve(value, **{name: _localize(getattr(value, name)) for name in fields}) if fields else value
