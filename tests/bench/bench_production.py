"""The cost of encryption and metrics: two three-member clusters, with and without them, take turns to run each flow.

The audit log cannot be disabled, so both clusters have it. It records a run's start and none of its steps.
"""

import secrets
import statistics
import tempfile
from pathlib import Path

import trio

from tests.bench.bench_cluster import run_once
from tests.bench.bench_engine import MODULE, chain, fan
from tests.bench.members import open_members

ROUNDS = 15
FLOWS = {"chain of 200": chain(200), "fan-out of 3,000": fan(3000)}


async def measure(base):
    (base / "benchsteps.py").write_text(MODULE)
    (base / "master.key").touch(0o600)
    (base / "master.key").write_text(secrets.token_hex(32))
    settings = f"encryption.key_file={base}/master.key", "observability.http_listen=127.0.0.1:0"
    async with (
        open_members(base / "plain") as plain,
        open_members(base / "production", *settings) as production,
        plain.client(plain.leader) as plain_client,
        production.client(production.leader) as production_client,
    ):
        assert (await production_client.key_status()).master_key
        for name, flow in FLOWS.items():
            _warm_up, *ratios = [
                await run_once(plain_client, flow, base) / await run_once(production_client, flow, base)
                for _ in range(1 + ROUNDS)
            ]
            low, median, high = statistics.quantiles(ratios)
            print(f"{name}: {median:.2f} of the plain speed (quartiles {low:.2f} to {high:.2f}; target 0.8)")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        trio.run(measure, Path(directory))
