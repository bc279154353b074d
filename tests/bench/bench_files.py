"""Passing a large file between steps, locally and across three members: `python -m tests.bench files`.

The interleaved baseline is `cp`, `sha256sum` and a sync of the same file. Files are created under TMPDIR. `python -m
tests.bench.bench_files MIB` sets the size.
"""

from __future__ import annotations

import resource
import shlex
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import trio

from graft.engine.commands import CLUSTER_VERSION
from graft_dsl import compile_text
from tests.bench.floor import row
from tests.bench.members import LOOK_SECONDS, Members, open_members

MIB = 1024
ROUNDS = 3

FLOW = """graft = 1
name = "large"
[nodes.make]
run = "ln -f source made"
output = "file"
output_path = "made"
[nodes.read]
run = 'test -r "$F" && echo there'
env = { F = "${ make.out }" }
"""
THIRD = """[nodes.again]
needs = ["read"]
run = 'test -r "$F" && echo there'
env = { F = "${ make.out }" }
"""
STEP_MEMBERS = {"make": "a", "read": "b", "again": "c"}


def seconds(command: str, directory: str) -> tuple[float, float]:
    """Return the wall time and CPU time of a command."""
    used, started = _used(), time.perf_counter()
    subprocess.run(["bash", "-euo", "pipefail", "-c", command], cwd=directory, check=True, capture_output=True)
    return time.perf_counter() - started, _used() - used


def _used() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


async def among_members(base: Path, size: int, floor: tuple[float, float]) -> None:
    """Measure three steps on different members that each need the file."""
    text = FLOW + THIRD
    for name, member in STEP_MEMBERS.items():
        text = text.replace(f"[nodes.{name}]", f'[nodes.{name}]\nruns_on = {{ member = "{member}" }}')
    plan = compile_text(text, filename="flow.toml", base=base).plan
    async with open_members(base / "members") as members, members.client(members.leader) as client:
        while (await client.status()).cluster_version < CLUSTER_VERSION:  # noqa: ASYNC110  # polls another process
            await trio.sleep(LOOK_SECONDS)
        used, started = _used_by(members), time.perf_counter()
        view = await client.wait(await client.start(plan, base=base))
        spent, used = time.perf_counter() - started, _used_by(members) - used
        assert view.status == "succeeded", view.error
        made = next(step for step in view.steps if step.path == "make")
        assert made.ended_at is not None
        safe = (made.ended_at - view.started_at) / 1000
        row(
            "three members, until a majority has it",
            f"{size / safe:.0f} MiB/s",
            *_compare_with_floor(size, floor[0], safe),
        )
        row(
            "three steps on them",
            f"{size / spent:.0f} MiB/s",
            *_compare_with_floor(size, floor[0], spent),
            aim="ratio 0.5",
        )
        row("their processor time", f"{used:.1f} s", f"{floor[1]:.1f} s", floor[1] / used, "three copies")
        peak = max(process.peak_mib() for process in members.processes.values())
        row("the most memory of a process", f"{peak:.0f} MiB", aim="200 MiB")


def _used_by(members: Members) -> float:
    return sum(process.cpu_seconds() + process.hosts_cpu_seconds() for process in members.processes.values())


def _compare_with_floor(size: int, floor: float, spent: float) -> tuple[str, float]:
    return f"{size / floor:.0f} MiB/s, cp, sha256sum and sync", floor / spent


def main(size: int) -> None:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "flow.toml").write_text(FLOW)
        seconds(f"head -c {size}M /dev/urandom > source; sync source", directory)
        run = shlex.join([sys.executable, "-m", "graft", "run", "flow.toml"])
        alone, floors = [], []
        for _ in range(ROUNDS):
            floors.append(seconds("cp source copy; sha256sum copy; sync copy; rm copy", directory))
            alone.append(seconds(f"{run}; rm -r .graft", directory)[0])
        row(
            "one machine",
            f"{size / min(alone):.0f} MiB/s",
            *_compare_with_floor(size, min(floors)[0], min(alone)),
            "ratio 0.5",
        )
        row("its most memory", f"{resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss / 1024:.0f} MiB")
        trio.run(among_members, Path(directory), size, min(floors))


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else MIB)
