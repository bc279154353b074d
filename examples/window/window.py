"""Process any number of items with a fixed number of runs in flight, also across `graft.restart`."""

import asyncio

import graft
from graft import flow, sleep, task

ITEMS_PER_HISTORY = 1000


@task
def record(item: int) -> None:
    with open("processed.txt", "a+") as file:
        file.seek(0)
        if str(item) not in file.read().split():  # An earlier attempt may have recorded it.
            print(item, file=file)


@flow
async def process(item: int) -> None:
    await sleep("5s" if item == 0 else "100ms")
    await record(item)


@flow
async def window(count: int = 6, size: int = 2, first: int = 0, running: tuple[str, ...] = (), failed: int = 0) -> int:
    """Process `count` items, `size` at a time, and return how many have failed. The other params are for restarts."""
    in_flight = list(running)
    slots = asyncio.Semaphore(size - len(in_flight))
    stop = min(count, first + ITEMS_PER_HISTORY)

    async def watch(run_id: str) -> None:
        nonlocal failed
        run = await graft.aget_run(run_id)
        try:
            await run.result()
        except graft.RunFailed, graft.RunCancelled:
            failed += 1
        in_flight.remove(run_id)
        slots.release()

    async with graft.open_nursery() as nursery:
        for run_id in running:
            nursery.start_soon(watch, run_id)
        for item in range(first, stop):
            await slots.acquire()
            run = await graft.astart(process, {"item": item})
            in_flight.append(run.id)
            nursery.start_soon(watch, run.id)
        if stop < count:
            # This cancels only the waits. The runs continue, and the next history watches them again.
            nursery.cancel_scope.cancel()
    if stop < count:
        graft.restart(first=stop, running=tuple(in_flight), failed=failed)
    return failed
