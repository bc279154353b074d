"""Debounce the events of each key, and handle them in batches. Each key has one run."""

import sys
from datetime import timedelta

import graft
from graft import Retry, flow, signal, task


@task(retry=Retry(10))
def send_digest(user: str, events: list[str]) -> None:
    with open("digests.txt", "a") as file:
        print(user, *events, file=file)


@flow
async def digest(user: str, quiet: timedelta = timedelta(seconds=2), size: int = 100) -> None:
    events = [await signal("event", returns=str)]
    with graft.move_on_after(10 * quiet):  # a steady trickle must not delay the batch forever
        while len(events) < size:
            with graft.move_on_after(quiet) as pause:
                events.append(await signal("event", returns=str))
            if pause.cancelled_caught:
                break
    await send_digest(user, events)
    graft.restart()  # events that have arrived meanwhile are kept


def notify(user: str, event: str, **params: object) -> graft.Run:
    """Add an event to a user's next digest. The event is its own id, so a repeated call has no effect."""
    params = {"user": user, **params}
    return graft.signal_with_start(digest, "event", event, id=f"digest-{user}", params=params, signal_id=event)


if __name__ == "__main__":
    for event in sys.argv[2:]:
        notify(sys.argv[1], event)
    input("Press Enter to stop. ")
