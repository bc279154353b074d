"""Run queries on a large store: `python -m tests.bench.bench_finding [--runs 9999]`.

Two small runs are executed, one of which fails. The rest are copies of their rows, written directly to the store with
different numbers, ids and params. Queries read the data directory while it has no owner.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from collections.abc import Iterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import msgspec
import trio

from graft.api.run_query import RunQuery
from graft.api.starts import Start
from graft.engine.records import BY_TABLE, NONE, PARAMS, RUN_TABLES, decode_record, encode_record, id_key, run_key
from graft.interfaces import Change, WriteBatch
from graft.member.embedded.engine import open_embedded
from graft.service.maintenance.indexer import Indexer
from graft.service.queries.history import open_history
from graft.storage.compaction import compact
from graft.storage.store import DiskStore, open_store
from graft.use_cases.explanations.run_filter import parse_filter, time_range_filter
from graft_dsl import compile_text
from tests.support.waiting import until

FLOW = """
name = "shop"
labels = { team = "web" }
params = { env = { type = "string" }, order = { type = "string" } }
[nodes.pay]
when = "params.env == 'prod'"
fail = "the bank refused the connection"
"""
ROUNDS = 20
SIZED = 400  # runs whose size is measured
SHOWN = 50
QUERIES = {
    "newest 50": RunQuery(),
    "newest 50 that failed in one of three environments": RunQuery(
        where=parse_filter("status == 'failed' and params.env == 'prod'")
    ),
    "one order": RunQuery(where=parse_filter("params.order == 'ord_777'")),
    "newest 50 with two words": RunQuery(search="connection refused"),
    "one order, by its word": RunQuery(search="ord_777"),
    "a day without runs": RunQuery(where=time_range_filter(86_400_000, 2 * 86_400_000)),
}


async def two_runs(data: Path) -> None:
    plan = compile_text(FLOW, filename="shop.toml", base=data).plan
    async with open_embedded(data) as engine:
        for env in ("prod", "test"):
            run_id = await engine.start_run(Start(plan, {"env": env, "order": "ord_0"}, base=data))
            await engine.wait_end(run_id)


def copies(store: DiskStore, count: int) -> Iterator[list[Change]]:
    """Yield the rows of each copied run, starting with the third."""
    entries = [(t, k, v) for t in ("runs", *RUN_TABLES) for k, v in store.scan(t)]
    rows = {no: [_template(*row) for row in entries if row[1][:8] == run_key(no)] for no in (1, 2)}
    pack = msgspec.msgpack.Encoder().encode
    for no in range(3, count + 1):
        which = 1 if no % 100 == 0 else 2  # one run in a hundred failed
        env, run_id, number = "prod" if which == 1 else ("test", "dev", "prod")[no % 3], f"shop-{no}", run_key(no)
        changes: list[Change] = [("keys", id_key(run_id), number)]
        for table, key, value in rows[which]:
            if isinstance(value, list):
                value[1] = no
                value[2] = run_id if table == "runs" else value[2]
                value = pack(value)
            elif value is None:
                value = b'{"env":"%s","order":"ord_%d"}' % (env.encode(), no)
            changes.append((table, number + key, value))
        yield changes


def _template(table: str, key: bytes, value: bytes) -> tuple[str, bytes, Any]:
    """Return a row without its run prefix, with records decoded and params replaced by None."""
    if table == "values" and key[12:] == NONE.to_bytes(4, "big") + bytes([PARAMS]):
        return table, key[8:], None
    return table, key[8:], msgspec.msgpack.decode(value) if table in BY_TABLE else value


def fill(data: Path, count: int) -> None:
    store = open_store(data, quota_bytes=1 << 36, map_bytes=1 << 38)
    changes: list[Change] = []
    for rows in copies(store, count):
        changes += rows
        if len(changes) > 20_000:
            store.commit(WriteBatch(changes=changes))
            changes = []
    meta: Any = decode_record("meta", store.get("meta", b"engine") or b"")
    meta.next_run = count + 1
    store.commit(WriteBatch(changes=[*changes, ("meta", b"engine", encode_record(meta))]))
    store.close()


async def bytes_of(steps: int) -> float:
    """Return the compacted storage size of a run with `steps` small steps."""
    nodes = "".join(f"[nodes.n{n}]\npython = 'json:dumps'\nwith = {{ obj = {n} }}\n" for n in range(steps))
    with tempfile.TemporaryDirectory() as directory:
        data = Path(directory) / "data"
        plan = compile_text(f"name = 'f'\n{nodes}", filename="f.toml", base=data).plan
        async with open_embedded(data) as engine:
            for run_id in [await engine.start_run(Start(plan, {}, base=data)) for _ in range(SIZED)]:
                await engine.wait_end(run_id)
        return compact(data).bytes_now / SIZED


async def make_index(data: Path) -> None:
    async with open_embedded(data) as engine:
        indexer = engine.candidates
        assert isinstance(indexer, Indexer)
        await until(lambda: indexer.is_complete, seconds=3600)


async def find(data: Path, query: RunQuery) -> tuple[float, int]:
    """Return a query's milliseconds, including opening the directory, and its number of matches."""
    started = time.perf_counter()
    with open_history(data) as history:
        count = 0
        async with aclosing(history.search(query, 0)) as matches:
            async for _, summary in matches:
                count += summary is not None
                if count == SHOWN:
                    break
    return (time.perf_counter() - started) * 1000, count


def size(directory: Path) -> float:
    return sum(path.stat().st_blocks * 512 for path in directory.rglob("*") if path.is_file()) / 1e6


def report(data: Path) -> None:
    for name, query in QUERIES.items():
        times = [trio.run(find, data, query) for _ in range(ROUNDS)]
        median, most = statistics.median(sample for sample, _ in times), max(sample for sample, _ in times)
        print(f"{name:52} median {median:7.1f} ms   most {most:7.1f} ms   ({times[0][1]} found)")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=1_000_000)
    count = parser.parse_args().runs
    one, eleven = trio.run(bytes_of, 1), trio.run(bytes_of, 11)
    step = (eleven - one) / 10
    print(f"a run takes {one - step:.0f} bytes, and each of its steps {step:.0f}")
    with tempfile.TemporaryDirectory() as directory:
        data = Path(directory) / "data"
        trio.run(two_runs, data)
        started = time.perf_counter()
        fill(data, count)
        print(
            f"{count:,} finished runs of one step: {size(data):,.0f} MB, "
            f"written in {time.perf_counter() - started:.0f} s"
        )
        started = time.perf_counter()
        trio.run(make_index, data)
        print(f"index: {size(data / 'search'):,.0f} MB, made in {time.perf_counter() - started:.0f} s")
        report(data)


if __name__ == "__main__":
    main()
