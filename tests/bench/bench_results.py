"""Memory and disk usage of `graft run` and of a cluster, for a map whose items return 1 MiB each."""

from __future__ import annotations

import tempfile
from pathlib import Path

import trio

from graft_dsl import compile_text
from tests.bench.bench_process import process
from tests.bench.bench_steps import fan_flow
from tests.bench.floor import row
from tests.bench.members import LOOK_SECONDS, Members, open_members

COUNT, SIZE = 1000, 1 << 20
FUNCTIONS = {
    "plain functions": "def nothing():",
    "async functions": "async def nothing():",
    "functions that all await": "import trio\nasync def nothing():\n    await trio.sleep(0.5)",
}


def stored_bytes(directory: Path) -> int:
    return sum(path.stat().st_blocks * 512 for path in directory.rglob("*") if path.is_file())


async def sample(members: Members, sizes: list[float]) -> None:
    while True:
        sizes += [member.own_mib() for member in members.processes.values()]
        await trio.sleep(LOOK_SECONDS)


async def in_a_cluster(base: Path) -> None:
    sizes: list[float] = []
    plan = compile_text((base / "flow.toml").read_text(), filename="flow.toml", base=base).plan
    async with (
        open_members(base / "members") as members,
        members.client(members.leader) as client,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(sample, members, sizes)
        view = await client.wait(await client.start(plan, base=base))
        nursery.cancel_scope.cancel()
    assert view.status == "succeeded", view.error
    row("on three members, the largest heap", f"{max(sizes):.0f} MiB", aim="250 MiB")


def main() -> None:
    for name, head in FUNCTIONS.items():
        with tempfile.TemporaryDirectory() as directory:
            base = Path(directory)
            (base / "benchsteps.py").write_text(f"{head}\n    return 'x' * {SIZE - 2}\n")  # 2 bytes for JSON quotes
            (base / "flow.toml").write_text(f'graft = 1\nname = "bench"\n{fan_flow(COUNT)}')
            _, peak = process("-m", "graft", "run", "flow.toml", "--data", "data", cwd=directory)
            row(f"{COUNT} results of 1 MiB of {name}", f"{peak:.0f} MiB", aim="250 MiB")
            row("the same, on the disk", f"{stored_bytes(base / 'data') / (COUNT * SIZE):.2f} of them", aim="1.15")
            trio.run(in_a_cluster, base)


if __name__ == "__main__":
    main()
