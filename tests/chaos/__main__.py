"""Random fault injection under load: `python -m tests.chaos` or `nox -s chaos`.

- `GRAFT_CHAOS_MINUTES` (default 5) or `GRAFT_CHAOS_ROUNDS`: the duration.
- `GRAFT_CHAOS_SEED`: random by default, and printed.
- `GRAFT_CHAOS_MEMBERS`: cluster sizes to alternate between (default "3 5").
- `GRAFT_CHAOS_FAULTS`: fault names (default all).

Each round starts a new cluster, injects a sequence of faults and checks the result. The seed determines the order of
the faults, but not their timing. A failed round keeps its directory and does not stop later rounds.
"""

from __future__ import annotations

import os
import random
import shutil
import sys
import tempfile
import time
import traceback
from collections import Counter
from pathlib import Path
from typing import Final

import trio

from tests.chaos.faults import FAULTS
from tests.chaos.fleet import open_fleet
from tests.chaos.load import RATE, SETTINGS, Load
from tests.chaos.verdict import judge

FAULTS_A_ROUND: Final = 3


async def one_round(base: Path, members: int, faults: list[str], seed: int, until: float) -> Counter[str]:
    """Run one round. Raises AssertionError or TooSlowError on failure."""
    rng = random.Random(seed)
    async with open_fleet(base, "abcde"[:members], relayed=True, **SETTINGS) as fleet:
        load = Load(fleet, base / "flows", RATE, seed)
        finished = trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(load.run, finished)
            for name in faults:
                if time.monotonic() < until:
                    print(f"  {name}", flush=True)
                    await FAULTS[name](fleet, rng)
            finished.set()
        return await judge(load)


def main() -> int:
    rounds = int(os.environ.get("GRAFT_CHAOS_ROUNDS", "0"))
    minutes = float("inf") if rounds else float(os.environ.get("GRAFT_CHAOS_MINUTES", "5"))
    seed = int(os.environ.get("GRAFT_CHAOS_SEED") or random.SystemRandom().randrange(1_000_000))
    sizes = [int(size) for size in os.environ.get("GRAFT_CHAOS_MEMBERS", "3 5").split()]
    names = os.environ.get("GRAFT_CHAOS_FAULTS", "").split() or sorted(FAULTS)
    print(f"seed {seed}, {f'{rounds} rounds' if rounds else f'{minutes:g} minutes'}", flush=True)
    rng, number, failed = random.Random(seed), 0, 0
    total: Counter[str] = Counter()
    end = time.monotonic() + 60 * minutes
    while time.monotonic() < end and (not rounds or number < rounds):
        members = sizes[number % len(sizes)]
        faults = [rng.choice(names) for _ in range(FAULTS_A_ROUND)]
        print(f"round {number}: {members} members", flush=True)
        base = Path(tempfile.mkdtemp(prefix="graft-chaos-"))
        try:
            counts = trio.run(one_round, base, members, faults, rng.randrange(1 << 30), end)
        except Exception:
            traceback.print_exc()
            print(f"  failed; see {base}", flush=True)
            failed += 1
        else:
            print(f"  {dict(counts)}", flush=True)
            total += counts
            shutil.rmtree(base)
        number += 1
    print(f"{number} rounds, {failed} failed: {dict(total)}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
