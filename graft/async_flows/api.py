"""Time, randomness and restarts for async flows. A replay gets the same values as the first execution."""

from __future__ import annotations

import uuid
from datetime import UTC, datetime, timedelta
from typing import Any, NoReturn

from graft.async_flows.execution import Execution, Restart
from graft.async_flows.scopes import current_task


def _execution(caller: str) -> Execution:
    loop, _ = current_task(f"graft.{caller}")
    assert isinstance(loop, Execution)
    return loop


def now() -> datetime:
    """Return the time, in UTC, at which the flow started or its latest step finished. It never goes backwards."""
    execution = _execution("now")
    return datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=execution.started_at + round(execution.now * 1000))


def random() -> float:
    """Return a random number from 0 up to 1. For other distributions, use `random.Random(graft.random())`."""
    return _execution("random").draw().random()


def uuid4() -> uuid.UUID:
    """Return a random UUID. It is not suitable as a secret."""
    return uuid.UUID(int=_execution("uuid4").draw().getrandbits(128), version=4)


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
    raise Restart(_execution("restart").encode_params(params))
