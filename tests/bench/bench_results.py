"""Large results: the memory of `graft run` for a map whose items return 1 MiB each, and what it leaves on the disk."""

from __future__ import annotations

import tempfile
from pathlib import Path

from tests.bench.bench_process import process
from tests.bench.bench_steps import fan_flow
from tests.bench.floor import row

COUNT, SIZE = 1000, 1 << 20
FUNCTIONS = {
    "plain functions": "def nothing():",
    "async functions": "async def nothing():",
    "functions that all await": "import trio\nasync def nothing():\n    await trio.sleep(0.5)",
}


def stored_bytes(directory: Path) -> int:
    return sum(path.stat().st_blocks * 512 for path in directory.rglob("*") if path.is_file())


def main() -> None:
    for name, head in FUNCTIONS.items():
        with tempfile.TemporaryDirectory() as directory:
            base = Path(directory)
            (base / "benchsteps.py").write_text(f"{head}\n    return 'x' * {SIZE - 2}\n")  # and its quotes
            (base / "flow.toml").write_text(f'graft = 1\nname = "bench"\n{fan_flow(COUNT)}')
            _, peak = process("-m", "graft", "run", "flow.toml", "--data", "data", cwd=directory)
            row(f"{COUNT} results of 1 MiB of {name}", f"{peak:.0f} MiB", aim="250 MiB")
            row("the same, on the disk", f"{stored_bytes(base / 'data') / (COUNT * SIZE):.2f} of them", aim="1.15")


if __name__ == "__main__":
    main()
