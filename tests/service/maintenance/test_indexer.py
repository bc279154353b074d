"""Query results are the same whether the run index is current, stale or missing."""

from __future__ import annotations

import shutil
from contextlib import aclosing, closing
from pathlib import Path
from typing import Any

import pytest
import trio

from graft.api.run_query import RunQuery
from graft.api.starts import Start
from graft.member.embedded.engine import Embedded, open_embedded
from graft.service.maintenance import indexer as indexing
from graft.service.maintenance.indexer import Indexer
from graft.service.queries.history import RunReader, open_history
from graft.service.queries.run_index import DIRECTORY, FILE, IndexedRun, RunIndex, compact_index
from graft.use_cases.explanations.run_filter import parse_filter
from graft_dsl import compile_text
from tests.member.cluster.members import open_cluster
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import until

FLOW = """
name = "%s"
labels = { team = "shop" }
params = { env = { type = "string" }, size = { default = 1 }, key = { default = "", secret = true } }
[nodes.a]
when = "params.env == 'prod'"
run = "test -e ready && until test -e go; do sleep 0.01; done"
"""
QUERIES = [
    RunQuery(where=parse_filter("params.env == 'prod'")),
    RunQuery(where=parse_filter("params.env == 'prod' and status == 'failed'")),
    RunQuery(where=parse_filter("'test' == params['env'] and params.size == 2.0")),
    RunQuery(where=parse_filter("labels.team == 'shop' and status == 'succeeded'")),
    RunQuery(where=parse_filter("status == 'running' or error.type == 'exit.1'")),
    RunQuery(where=parse_filter("error.type == 'exit.1'")),
    RunQuery(where=parse_filter("params.size == true")),
    RunQuery(name="two"),
    RunQuery(name="f"),
    RunQuery(search="Shop two"),
    RunQuery(search="sesame"),
]


async def answers(history: RunReader) -> list[list[str]]:
    items: list[list[str]] = []
    for query in QUERIES:
        async with aclosing(history.search(query, 0)) as runs:
            items.append([summary.run_id async for _, summary in runs if summary is not None])
    return items


async def plain_answers(history: RunReader) -> list[list[str]]:
    index, history.candidates = history.candidates, None
    results = await answers(history)
    history.candidates = index
    return results


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"MIN_RUNS": 0, "BATCH": 3, "POLL_SECONDS": 0.01, "RETRY_SECONDS": 0.01}.items():
        monkeypatch.setattr(indexing, name, value)
    monkeypatch.setattr(indexing, "FLUSH_SECONDS", 60)
    monkeypatch.setattr("graft.service.queries.run_index.BUSY_SECONDS", 60)
    monkeypatch.setattr("graft.service.queries.run_index.PAGE_SIZE", 2)


async def start(engine: Embedded, base: Path, name: str, **params: Any) -> str:
    plan = compile_text(FLOW % name, filename="f.toml", base=base).plan
    given = {"size": 1, "key": "sesame-42"} | params
    run_id = await engine.start_run(Start(plan, given, base=base))
    await engine.wait_end(run_id)
    return run_id


async def some_runs(engine: Embedded, base: Path) -> None:
    for number in range(8):
        await start(engine, base, ("one", "two")[number % 2], env=("prod", "test", "x")[number % 3], size=number % 4)


async def caught_up(engine: Embedded) -> None:
    indexer = engine.candidates
    assert isinstance(indexer, Indexer)
    await until(lambda: indexer.is_complete)
    assert await uses_index(engine)


async def uses_index(history: RunReader) -> bool:
    """Return whether lookups use the index."""
    assert history.candidates is not None
    return (await history.candidates.lookup({"shop"}, None)).numbers is not None


async def check(engine: Embedded) -> None:
    """Compare indexed and unindexed results, both immediately and after the index catches up."""
    assert await answers(engine) == await plain_answers(engine)
    await caught_up(engine)
    results = await answers(engine)
    assert results == await plain_answers(engine)
    assert results[0]
    assert not results[-1]


async def test_runs_are_queued_for_indexing_only_once_there_is_an_index(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(indexing, "MIN_RUNS", 10)
    async with open_embedded(tmp_path / "data") as engine:
        await some_runs(engine, tmp_path)
        assert not engine.candidates._finished
        await some_runs(engine, tmp_path)
        await check(engine)


async def test_indexed_results_match_a_scan(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with trio.fail_after(60):
        async with open_embedded(data) as engine:
            await some_runs(engine, tmp_path)
            await check(engine)
            # A retried run must be reindexed when it finishes.
            (failed, *_) = (await answers(engine))[1]
            (tmp_path / "ready").touch()
            await engine.retry(failed)
            assert await answers(engine) == await plain_answers(engine)
            (tmp_path / "go").touch()
            await engine.wait_end(failed)
            await check(engine)
            await engine.remove([failed])
            await check(engine)
        with open_history(data) as history:
            assert await answers(history) == await plain_answers(history)
            assert await uses_index(history)
        content = b"".join(path.read_bytes() for path in (data / DIRECTORY).iterdir())
        assert b"shop" in content
        assert b"sesame" not in content
        async with open_embedded(data) as engine:  # the next process reuses the index
            await start(engine, tmp_path, "two", env="prod")
            await check(engine)


async def test_index_catches_up_on_missed_changes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    data = tmp_path / "data"

    async def never(indexer: Indexer) -> None:
        await trio.sleep_forever()

    with trio.fail_after(60):
        async with open_embedded(data) as engine:
            await some_runs(engine, tmp_path)
            await caught_up(engine)
            (failed, *_) = (await answers(engine))[1]
        with monkeypatch.context() as patch:
            patch.setattr(Indexer, "run", never)
            async with open_embedded(data) as engine:  # as if it had been killed
                (tmp_path / "ready").touch()
                (tmp_path / "go").touch()
                await engine.retry(failed)
                await engine.wait_end(failed)
                await start(engine, tmp_path, "two", env="prod")
        with open_history(data) as history:
            assert await answers(history) == await plain_answers(history)
        async with open_embedded(data) as engine:
            await check(engine)


async def test_live_runs_are_tracked_across_restarts(tmp_path: Path) -> None:
    data = tmp_path / "data"
    plan = compile_text('[nodes.a]\nsleep = "1h"', filename="f.toml", base=tmp_path).plan
    for started, finished, live in (("abc", "a", {2, 3}), ("d", "b", {3, 4})):
        async with open_embedded(data) as engine:
            for run_id in started:
                await engine.start_run(Start(plan, run_id=run_id))
            await caught_up(engine)
            await engine.cancel(finished)
            await engine.wait_end(finished)
            await caught_up(engine)
        with closing(RunIndex(data)) as index:
            assert index.live() == live


async def test_follower_maintains_its_own_index(tmp_path: Path) -> None:
    async with open_cluster(tmp_path, "abc") as cluster:
        leader = await cluster.leader()
        other = next(node for node in cluster.running if node is not leader)
        other.member.indexer.directory = tmp_path
        for number in range(5):
            await cluster.end(other, await cluster.start("[nodes.a]\nvalue = 1", leader, run_id=f"r{number}"))
        runs = other.member.runs
        await until(lambda: other.member.indexer.is_complete)
        results = await answers(runs)
        assert results == await plain_answers(runs)
        other.member.indexer.state_replaced()  # as after a snapshot
        assert await answers(runs) == results
        await until(lambda: other.member.indexer.is_complete)
        assert await answers(runs) == results
        assert await uses_index(runs)


@pytest.mark.parametrize("damage", ["gone", "rotten"])
async def test_damaged_index_is_rebuilt(tmp_path: Path, damage: str) -> None:
    data = tmp_path / "data"
    with trio.fail_after(60):
        async with open_embedded(data) as engine:
            await some_runs(engine, tmp_path)
            await caught_up(engine)
        if damage == "gone":
            shutil.rmtree(data / DIRECTORY)
        else:
            (data / DIRECTORY / FILE).write_bytes(b"x" * 10_000)
        with open_history(data) as history:
            assert await answers(history) == await plain_answers(history)
        async with open_embedded(data) as engine:
            await check(engine)
            assert (data / DIRECTORY / FILE).stat().st_size


def test_compaction_reclaims_space(tmp_path: Path) -> None:
    index = RunIndex(tmp_path, create=True)
    index.write([IndexedRun(number, 1, f"all word{number}") for number in range(1, 20_000)])
    index.write([], removed=range(2, 20_000))
    index.close()
    file = tmp_path / DIRECTORY / FILE
    before = file.stat().st_size
    compact_index(tmp_path)
    assert file.stat().st_size * 4 < before
    index = RunIndex(tmp_path)
    assert index.lookup({"all", "word1"}, 20_000, 0).numbers == [1]
    index.close()
