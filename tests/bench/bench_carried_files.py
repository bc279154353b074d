"""The cost of carrying files in a map that passes only results: `python -m tests.bench carried_files`.

Two clusters of three members, one of the previous release, run the same bundled flow in turn. The figure is the
median ratio of their wall times.
"""

import statistics
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path

import trio

from tests.compatibility.releases import PREVIOUS, check_out, open_mixed_fleet
from tests.support.servers import plan_of

ROUNDS = 7
PLAN = plan_of('nodes.work = { for_each = "${ range(1000) }", exec = ["echo", "${ str(item) }"] }')


async def seconds_of(client, directory):
    started = time.perf_counter()
    view = await client.wait(await client.start(PLAN, bundle=directory))
    assert view.status == "succeeded", view.error
    return time.perf_counter() - started


async def main(scratch):
    (flow := scratch / "flow").mkdir()
    (flow / "README").write_text("text")
    async with AsyncExitStack() as stack:
        clients = []
        for name, program in (("new", None), ("old", check_out(PREVIOUS, scratch / "older"))):
            (scratch / name).mkdir()
            fleet = await stack.enter_async_context(open_mixed_fleet(scratch / name))
            for member in "abc":
                fleet.start(member, program)
            await fleet.all_live(*"abc")
            clients.append(await stack.enter_async_context(fleet.client()))
        rounds = [[await seconds_of(client, flow) for client in clients] for _ in range(1 + ROUNDS)][1:]
    seconds = statistics.median(new for new, _ in rounds)
    ratio = statistics.median(new / old for new, old in rounds)
    print(f"1,000 items: {seconds:.2f} s, {ratio:.2f} times the previous release's")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        trio.run(main, Path(directory))
