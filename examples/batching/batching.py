"""Debounce the events of each key, and handle them in batches. Each active key has one run."""

import sys
from contextlib import suppress
from datetime import timedelta

import graft
from graft import Context, Retry, flow, signal, task

IDLE = timedelta(minutes=10)


@task(retry=Retry(10))
def send_digest(ctx: Context, user: str, events: list[str]) -> None:
    """Send a digest, unless an earlier attempt has. A mail service would recognize the key in the same way."""
    with open("digests.txt", "a+") as file:
        file.seek(0)
        if f"({ctx.idempotency_key})" not in file.read():
            print(user, *events, f"({ctx.idempotency_key})", file=file)


@flow(on_error="park", sim={"params": {"user": "ada", "size": 3}})
async def digest(user: str, quiet: timedelta = timedelta(seconds=2), size: int = 100, idle: timedelta = IDLE) -> None:
    """Send a user's events in batches, and end when none has arrived for `idle`."""
    try:
        events = [await signal("event", returns=str, timeout=idle)]
    except TimeoutError:
        await close_and_drain(user, size)
        return
    with graft.move_on_after(10 * quiet):  # a steady trickle must not delay the batch forever
        while len(events) < size:
            with graft.move_on_after(quiet) as pause:
                events.append(await signal("event", returns=str))
            if pause.cancelled_caught:
                break
    await send_digest(user, events)
    graft.restart()  # events that have arrived meanwhile are kept


async def close_and_drain(user: str, size: int) -> None:
    """Refuse further events, and send those that have arrived since the wait timed out."""
    await graft.close_signal("event")
    events = []
    with suppress(TimeoutError):
        while True:
            events.append(await signal("event", returns=str, timeout=0))
    for start in range(0, len(events), size):
        await send_digest(user, events[start : start + size])


def notify(user: str, event: str, **params: object) -> graft.Run:
    """Add an event to a user's next digest. The event is its own id, so a repeated call has no effect."""
    params = {"user": user, **params}
    return graft.signal_with_start(digest, "event", event, alias=f"digest-{user}", params=params, signal_id=event)


async def anotify(user: str, event: str, **params: object) -> graft.AsyncRun:
    """Add an event like `notify`, from async code or from a flow."""
    params = {"user": user, **params}
    return await graft.asignal_with_start(
        digest, "event", event, alias=f"digest-{user}", params=params, signal_id=event
    )


if __name__ == "__main__":
    for event in sys.argv[2:]:
        notify(sys.argv[1], event)
    input("Press Enter to stop. ")
