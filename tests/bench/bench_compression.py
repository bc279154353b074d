"""The CPU time in which a leader encodes and frames 1 MiB of log entries for one follower, with and without gzip.

It leaves out TLS and the socket, whose cost falls with the bytes that are sent. Each figure is a median of rounds.
"""

import json
import statistics
import time
from random import Random

from graft.raft.messages import AppendEntries
from graft.raft.records import Entry
from graft.transport.limits import KIB, MIB, Limits
from graft.transport.peers import _Lane, encode_message

ROUNDS = 15


def measure(data: bytes, batch_bytes: int, limits: Limits) -> tuple[float, float]:
    """Return the milliseconds of CPU time, and the bytes that are sent per byte of `data`."""
    entries = tuple(Entry(1, 1, 1, data[start : start + KIB]) for start in range(0, MIB, KIB))
    count = batch_bytes // KIB
    lane = _Lane()
    seconds = []
    for _ in range(ROUNDS):
        sent = 0
        started = time.process_time()
        for start in range(0, len(entries), count):
            lane.put(encode_message(AppendEntries("a", "b", 1, 1, 0, 0, entries[start : start + count], 0)), limits)
            sent += len(lane.take(limits))
        seconds.append(time.process_time() - started)
    return statistics.median(seconds) * 1000, sent / MIB


def main() -> None:
    rng = Random(0)
    rows = [{"order": rng.randrange(10**9), "cents": rng.randrange(10**5), "status": "shipped"} for _ in range(20_000)]
    for name, data in {"JSON": json.dumps(rows).encode(), "random": rng.randbytes(MIB)}.items():
        for batch_kib in (16, 256, 1024):
            plain, _ = measure(data, batch_kib * KIB, Limits())
            gzip, ratio = measure(data, batch_kib * KIB, Limits(compress_replication=True))
            print(f"{name:6} in batches of {batch_kib:4} KiB: off {plain:.1f} ms, on {gzip:.1f} ms, {ratio:.0%} sent")


if __name__ == "__main__":
    main()
