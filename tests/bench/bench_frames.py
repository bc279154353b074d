"""Handing a data frame to the next task, compared with Arrow, and the memory of the Raft processes meanwhile.

`python -m tests.bench.bench_frames [MEGABYTES]`. A handoff lasts from the producer's `return` until the consumer has
read every value, so a memory-mapped frame gains nothing from being lazy.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

import numpy as np
import pandas as pd
import pyarrow as pa
import trio

from graft_dsl import compile_file
from tests.bench.floor import row
from tests.bench.members import open_members

ROUNDS = 3
TASKS = """
import time
import numpy as np, pandas as pd, pyarrow as pa

def produce(rows):
    pa.Table.from_pandas(pd.DataFrame({"warm": [1.0]})).to_pandas()
    rng = np.random.default_rng()
    return {"frame": pd.DataFrame({name: rng.random(rows) for name in "abcdefghij"}), "at": time.time()}

def consume(frame, at):
    assert all(frame[name].to_numpy().sum() for name in frame)
    return time.time() - at
"""
FLOW = """
params.rows.type = "int"
outputs.seconds = "${ consume.out }"
[nodes]
produce = { python = "frames:produce", with.rows = "${ params.rows }" }
consume = { python = "frames:consume", with = { frame = "${ produce.out.frame }", at = "${ produce.out.at }" } }
"""


def with_arrow(base: Path, rows: int) -> float:
    rng = np.random.default_rng()
    frame = pd.DataFrame({name: rng.random(rows) for name in "abcdefghij"})
    started_at, path = time.time(), str(base / "frame.arrow")
    table = pa.Table.from_pandas(frame)
    with pa.OSFile(path, "wb") as file:
        with pa.ipc.new_file(file, table.schema) as writer:
            writer.write_table(table)
        os.fsync(file.fileno())
    with pa.memory_map(path) as file:
        copy = pa.ipc.open_file(file).read_pandas()
    assert all(copy[name].to_numpy().sum() for name in copy)
    seconds = time.time() - started_at
    os.unlink(path)
    return seconds


def with_graft(base: Path, rows: int) -> float:
    with tempfile.TemporaryDirectory(dir=base) as data:
        command = [sys.executable, "-m", "graft", "run", "flow.toml", "--rows", str(rows), "--data", data]
        return json.loads(subprocess.run(command, cwd=base, capture_output=True, check=True).stdout)["seconds"]


def peak_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024


async def on_members(base: Path, rows: int) -> None:
    plan = compile_file(base / "flow.toml").plan
    async with open_members(base / "members") as members, members.client(members.leader) as client:
        for count in (rows // 10, rows):
            view = await client.wait(await client.start(plan, {"rows": count}, base=base))
            assert view.status == "succeeded", view.error
            peak = max(peak_mib(member.child.pid) for member in members.processes.values())
            row(f"{count * 80 // 10**6} MB on three members: Raft peak RSS", f"{peak:.0f} MiB", aim="constant")


def main(megabytes: int = 500) -> None:
    rows = megabytes * 10**6 // 80
    with tempfile.TemporaryDirectory() as directory:
        base = Path(directory)
        (base / "frames.py").write_text(TASKS)
        (base / "flow.toml").write_text(FLOW)
        pairs = [(with_arrow(base, rows), with_graft(base, rows)) for _ in range(ROUNDS)]
        arrow, graft = map(median, zip(*pairs, strict=True))
        row(f"handoff of a {megabytes} MB pandas frame", f"{graft:.2f} s", f"{arrow:.2f} s", graft / arrow, aim="2")
        trio.run(on_members, base, rows)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
