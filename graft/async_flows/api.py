"""Time, randomness and restarts for async flows. A replay gets the same values as the first execution."""

from __future__ import annotations

import uuid
from datetime import UTC, datetime, timedelta
from typing import Any, NoReturn

from graft.async_flows.exceptions import Restart
from graft.async_flows.step_loop import current_task
from graft.async_flows.steps import check_awaited


def now() -> datetime:
    """Return the time, in UTC, at which the flow started or its latest step finished. It never goes backwards."""
    loop, _ = current_task("graft.now")
    return datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=loop.started_at + round(loop.now * 1000))


def random() -> float:
    """Return a random number from 0 up to 1. For other distributions, use `random.Random(graft.random())`."""
    loop, _ = current_task("graft.random")
    return loop.randomness.draw(loop.position).random()


def uuid4() -> uuid.UUID:
    """Return a random UUID. It is not suitable as a secret."""
    loop, _ = current_task("graft.uuid4")
    return uuid.UUID(int=loop.randomness.draw(loop.position).getrandbits(128), version=4)


def restart(**params: Any) -> NoReturn:
    """Start the flow again with an empty history, under the same run id. This lets a flow run forever.

    It unwinds the function like an exception, so `finally` blocks run. Signals that were not received yet are kept.
    The steps so far are final: a later failure does not undo them.

    Args:
        **params: New values for the flow's params. The others keep theirs.

    Example::

        @flow
        async def subscription(customer: str, month: int = 1) -> None:
            await bill(customer, month)
            await sleep("30d")
            graft.restart(month=month + 1)
    """
    loop, _ = current_task("graft.restart")
    if unknown := params.keys() - loop.param_names:
        loop.refuse(f"the flow has no param `{min(unknown)}`", "pass `graft.restart` only the flow's params")
    stored = dict(loop.restart_params)
    for name, value in params.items():
        # A secret param that keeps its value is not stored again.
        if loop.services.secret_param(value) != name:
            check_awaited(value)
            stored[name] = loop.store_argument(name, value)
    raise Restart(stored)
