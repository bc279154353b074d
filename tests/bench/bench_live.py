"""Requests and streams through the library, compared with DBOS on SQLite.

    python -m tests.bench.bench_live [--requests 200] [--streams 100] [--seconds 4] [--dbos-poll 1]

Both systems have default settings and sync to disk, and every reply and chunk is checked. A request in DBOS is `send`
followed by `get_event`. Each stream is a run whose step emits 50 chunks a second, with one reader in the calling
process. CPU time is that of the caller and all its descendants. Both times include starting the runs.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from importlib.util import find_spec
from pathlib import Path
from typing import Final

RATE: Final = 50  # chunks per second and stream

GRAFT: Final = """\
import asyncio, time
import graft

@graft.flow
async def doubler():
    async for request in graft.requests("double", int):
        await request.reply(2 * request.data)

@graft.task
async def produce(ctx, count: int, rate: int):
    start = time.monotonic()
    for number in range(count):
        await asyncio.sleep(start + number / rate - time.monotonic())
        ctx.emit([number, start + number / rate])

@graft.flow
async def producer(count: int, rate: int):
    await produce(count, rate)

def launch():
    pass

async def open_doubler():
    run = await graft.astart(doubler)
    return lambda number: run.request("double", number)

async def chunks(count, rate):
    async for item in (await graft.astart(producer, {"count": count, "rate": rate})).stream():
        yield item.data

close = graft.shutdown
"""
DBOS: Final = """\
import asyncio, time
from dbos import DBOS

config = {"name": "bench", "system_database_url": "sqlite:///dbos.sqlite", "log_level": "ERROR"}
DBOS(config=config | {"notification_listener_polling_interval_sec": POLL_SECONDS})

@DBOS.workflow()
async def doubler():
    while (number := await DBOS.recv_async("double")) is not None:
        await DBOS.set_event_async(f"reply-{number}", 2 * number)

@DBOS.step()
async def produce(count: int, rate: int):
    start = time.monotonic()
    for number in range(count):
        await asyncio.sleep(start + number / rate - time.monotonic())
        await DBOS.write_stream_async("out", [number, start + number / rate])

@DBOS.workflow()
async def producer(count: int, rate: int):
    await produce(count, rate)
    await DBOS.close_stream_async("out")

launch = DBOS.launch

async def open_doubler():
    id = (await DBOS.start_workflow_async(doubler)).workflow_id

    async def double(number):
        await DBOS.send_async(id, number, "double")
        return await DBOS.get_event_async(id, f"reply-{number}")

    return double

async def chunks(count, rate):
    handle = await DBOS.start_workflow_async(producer, count, rate)
    async for chunk in DBOS.read_stream_async(handle.workflow_id, "out"):
        yield chunk

def close():
    pass
"""
CALLER: Final = """\
import asyncio, json, os, sys, time
from pathlib import Path
from statistics import median
import workload

requests, streams, count, rate, limit = map(int, sys.argv[1:])

def cpu_seconds(pid="self"):
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        children = " ".join(file.read_text() for file in Path(f"/proc/{pid}/task").glob("*/children")).split()
    except OSError:  # it has exited
        return 0.0
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK") + sum(map(cpu_seconds, children))

async def round_trips():
    double, seconds = await workload.open_doubler(), []
    assert await double(-1) == -2
    deadline = time.monotonic() + limit / 3
    while len(seconds) < requests and (start := time.monotonic()) < deadline:
        assert await double(len(seconds)) == 2 * len(seconds)
        seconds.append(time.monotonic() - start)
    return {"requests": len(seconds), "median_ms": 1000 * median(seconds), "max_ms": 1000 * max(seconds)}

async def follow(count, delays):
    received = 0
    async for number, due in workload.chunks(count, rate):
        assert number == received
        received += 1
        delays.append(time.monotonic() - due)
    assert received == count

async def main():
    result, delays = await round_trips(), []
    await follow(2, [])
    cpu, start = cpu_seconds(), time.monotonic()
    done, _ = await asyncio.wait([asyncio.create_task(follow(count, delays)) for _ in range(streams)], timeout=limit)
    result |= {"cpu": cpu_seconds() - cpu, "wall": time.monotonic() - start, "chunks": len(delays)}
    for reader in done:
        reader.result()
    print(json.dumps(result | {"delay_ms": 1000 * median(delays or [0]), "max_delay_ms": 1000 * max(delays or [0])}))
    sys.stdout.flush()
    workload.close()
    os._exit(0)

if __name__ == "__main__":
    workload.launch()
    asyncio.run(main())
"""


def measure(workload: str, options: argparse.Namespace) -> dict[str, float]:
    arguments = (options.requests, options.streams, options.seconds * RATE, RATE, options.limit)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GRAFT_")}
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        Path(directory, "workload.py").write_text(workload)
        Path(directory, "caller.py").write_text(CALLER)
        command = [sys.executable, "caller.py", *map(str, arguments)]
        output = subprocess.check_output(command, cwd=directory, env=environment, text=True)
    return json.loads(output.splitlines()[-1])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--requests", type=int, default=200)
    parser.add_argument("--streams", type=int, default=100)
    parser.add_argument("--seconds", type=int, default=4, help="how long each stream emits")
    parser.add_argument("--limit", type=int, default=12, help="the seconds after which unfinished streams are left")
    parser.add_argument("--dbos-poll", type=float, default=1.0, help="the polling interval of DBOS, in seconds")
    options = parser.parse_args()
    dbos = DBOS.replace("POLL_SECONDS", str(options.dbos_poll))
    for name, workload in [("Graft", GRAFT), ("DBOS", dbos)][: 1 + bool(find_spec("dbos"))]:
        result = measure(workload, options)
        print(
            "{name}: {requests} requests, median {median_ms:.1f} ms, slowest {max_ms:.0f} ms; "
            "{chunks:,} of {total:,} chunks in {wall:.1f} s with {cpu:.1f} s of CPU, "
            "median delay {delay_ms:.0f} ms, longest {max_delay_ms:.0f} ms".format(
                name=name, total=options.streams * options.seconds * RATE, **result
            ),
            flush=True,
        )


if __name__ == "__main__":
    main()
