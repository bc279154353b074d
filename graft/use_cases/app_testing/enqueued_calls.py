"""The record that `App.enqueued` lists. `graft.sdk.recorded_starts` creates it."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

from attrs import frozen


@frozen
class EnqueuedCall:
    """A start that `app.testing(record=True)` has recorded. An option that the caller has omitted is None, or 0.

    Attributes:
        name: The name of the task or flow. For a task of `django.tasks`, it is the import path.
        params: A copy of the arguments as they were at the call, by the names of their parameters, without defaults.
            `*args` is in `star_args`, and `**kwargs` in `star_kwargs`.
        run_id: The id of its run, whether chosen or generated.
        alias: The option `alias`.
        coalesce: The option `coalesce`.
        queue: The option `queue`, but not the one in the task's decorator. A task of `django.tasks` always has it.
        priority: The option `priority`.
        tenant: The option `tenant`, as a string.
        delay: The option `delay`: a duration, or a time in UTC.
    """

    name: str
    params: dict[str, Any]
    run_id: str
    alias: str | None = None
    coalesce: str | None = None
    queue: str | None = None
    priority: int = 0
    tenant: str | None = None
    delay: timedelta | datetime | None = None
