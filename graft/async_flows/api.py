"""Time, randomness, patches and restarts for async flows. A replay gets the same values as the first execution."""

from __future__ import annotations

import uuid
from datetime import UTC, datetime, timedelta
from typing import Any, NoReturn

from attrs import frozen

from graft.async_flows.exceptions import Restart
from graft.async_flows.step_loop import current_task
from graft.async_flows.steps import check_awaited
from graft.namespaces import namespace_of, unqualified
from graft.plan.calls import MAX_PATCHES, PATCH_NAME


@frozen
class FlowInfo:
    """The run that a flow's function belongs to, as `graft.info` returns it.

    Attributes:
        run_id: The id of the run, without the prefix of its namespace.
        flow: The name of the run's flow, also in a sub-flow.
        namespace: The namespace of the run.
        history_length: The number of calls, including timers, that this function has made since its start or its last
            `graft.restart`. The limit is 50,000.
        is_replaying: True while the function repeats what it has done before. It may control logging and metrics, but
            never which steps the flow calls.
    """

    run_id: str
    flow: str
    namespace: str
    history_length: int
    is_replaying: bool


def info() -> FlowInfo:
    """Return the identity of the calling flow's run, and how far its history is."""
    loop, _ = current_task("graft.info")
    return FlowInfo(
        run_id=unqualified(loop.run_id),
        flow=loop.flow_name,
        namespace=namespace_of(loop.run_id),
        history_length=loop.call_count,
        is_replaying=loop.is_replaying,
    )


def patched(name: str) -> bool:
    """Return whether this run takes the new branch of a change to the flow.

    It is False for a run that had passed this point before the change, and True for the others. A history has one
    answer for each name, which all its branches and iterations share until `graft.restart`. Once no run needs the old
    branch, delete it together with this call.

    Args:
        name: The name of the change: up to 64 letters, digits and `_.:/-`. A history can have 200 names.

    Example::

        if graft.patched("screen-orders"):
            await screen(cart)
        await charge(cart)
    """
    loop, _ = current_task("graft.patched")
    if not isinstance(name, str) or not PATCH_NAME.fullmatch(name):
        hint = "use a letter or a digit, followed by up to 63 letters, digits, `_`, `.`, `:`, `/` or `-`"
        loop.refuse(f"{name!r:.80} is not a valid name for `graft.patched`", hint)
    if loop.patches.count_with(name) > MAX_PATCHES:
        hint = "give each change to the code one fixed name, and call `graft.restart()` now and then"
        loop.refuse(f"`graft.patched` was asked about more than {MAX_PATCHES} names", hint)
    # A member of a string enum is recorded as its value.
    return loop.patches.answer(str.__str__(name), loop.position)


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
