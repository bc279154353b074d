"""Paging, searching and downloading logs."""

import random

import attrs
import httpx2
import msgspec
import pytest

from graft.api.inspection import MAX_LOG_FILES, LogQuery
from graft.api.starts import Start
from graft.storage.blobs import BlobDirectory
from graft.use_cases.explanations.inspection.logs import read_log_page, search_logs
from graft.worker.logs import archive
from graft.worker.logs.slices import MAX_LINE, read_slice
from graft.worker.logs.store import LogStore
from graft_dsl import compile_text
from tests.support.waiting import until
from tests.support.web_cluster import web_cluster


def append(store, path, text, ms=0):
    file = store.file("r", path)
    file.parent.mkdir(parents=True, exist_ok=True)
    with file.open("a", encoding="utf-8") as stream:
        stream.write(f"2026-01-01T00:00:00.{ms:03}Z 1 out {text}")


def texts(page):
    return [line["text"] for line in page["lines"]]


@pytest.fixture
async def store(api):
    await api.run("[nodes.a]\nvalue = 1\n")
    return LogStore(api.engine.log_directory)


class FlappingMembers:
    """Two members with random logs. Each read gets a member's lines either from its files or from the archive."""

    def __init__(self, directory, rng, skew):
        self.rng, self.blobs = rng, BlobDirectory(directory / "blobs")
        self.stores = {name: LogStore(directory / name) for name in "ab"}
        self.texts = [f"line {i} " + "é" * rng.choice([0, 0, 0, 50, 5000]) for i in range(150)]
        for i, text in enumerate(self.texts):
            append(self.stores[rng.choice("ab")], rng.choice("xyz"), text + "\n", i + rng.randint(0, skew))
        self.chunks = {}
        for name, store in self.stores.items():
            segments = msgspec.msgpack.encode(archive.new_segments(store, "r", {}, store.sizes("r")))
            self.chunks[name] = [archive.LogChunk(name, name, 0, segments)] * 2

    async def log_slices(self, query):
        return [
            read_slice(query, store, name, [], None)
            if self.rng.random() < 0.5
            else read_slice(attrs.evolve(query, archived_except=("c",)), store, "c", self.chunks[name], self.blobs)
            for name, store in self.stores.items()
        ]


@pytest.mark.parametrize(("seed", "skew"), [(1, 0), (2, 0), (3, 5), (4, 800)])
async def test_paging_yields_every_line_once_even_if_clocks_go_back(tmp_path, monkeypatch, seed, skew):
    monkeypatch.setattr(archive, "SEGMENT_BYTES", 20_000)
    members, ordered = FlappingMembers(tmp_path, random.Random(seed), skew), sorted if skew else list
    matches, cursor = [], ""
    while cursor is not None:
        found = await search_logs(members, "r", "", "LINE 1", cursor, 7)
        matches, cursor = [*matches, *found.items], found.next_cursor
    assert sorted(match.line.text for match in matches) == sorted(t for t in members.texts if "line 1" in t)
    for start in ("", "start", matches[20].cursor):
        pages = [await read_log_page(members, "r", after=start, limit=9)]
        while pages[0].before:
            pages.insert(0, await read_log_page(members, "r", before=pages[0].before, limit=11))
        while pages[-1].has_more:
            pages.append(await read_log_page(members, "r", after=pages[-1].after, limit=13))
        assert ordered(line.text for page in pages for line in page.lines) == ordered(members.texts)
    assert (await read_log_page(members, "r", after=matches[20].cursor)).lines[0] == matches[20].line


async def test_following_waits_for_complete_lines_and_includes_late_ones(api, store):
    append(store, "a", "one\n", 500)
    append(store, "a", "tw", 501)
    tail = await api.read("/runs/r/logs")
    assert (texts(tail), tail["before"], tail["has_more"]) == (["one"], None, False)
    with store.file("r", "a").open("ab") as stream:
        stream.write(b"o\xff\n")
    append(store, "b", "late\n", 1)
    assert texts(await api.read("/runs/r/logs", after=tail["after"])) == ["late", "two\ufffd"]
    assert not (await api.read("/runs/r/logs/search", q="out"))["items"]


async def test_long_lines_are_cut_only_in_pages(api, store):
    for _ in range(20):
        append(store, "a", "x" * 100_000 + "end\n")
    page = await api.read("/runs/r/logs", path="a")
    assert texts(page) == ["x" * MAX_LINE + "… (67235 more characters)"] * 16
    assert (await api.read("/runs/r/logs/search", q="xend"))["items"]
    response = await api.get("/runs/r/logs/download")
    assert response.text == f"2026-01-01T00:00:00.000Z a 1 out {'x' * 100_000}end\n" * 20
    assert response.headers["content-disposition"].startswith("attachment")


async def test_search_reaches_the_steps_that_a_page_omits(api, store):
    for i in range(MAX_LOG_FILES + 50):
        append(store, f"each[{i}]", f"item {i}.\n", i)
    page = await api.read("/runs/r/logs")
    assert "item 0." not in texts(page)
    assert "50 earlier steps" in page["warnings"][0]
    assert len(page["after"]) < 4096
    (match,) = (await api.read("/runs/r/logs/search", q="item 0."))["items"]
    assert texts(await api.read("/runs/r/logs", after=match["cursor"]))[0] == "item 0."


@pytest.fixture
def cluster(tmp_path):
    with web_cluster(tmp_path) as cluster:
        yield cluster


@pytest.mark.release
@pytest.mark.slow
async def test_any_member_serves_all_logs_even_after_one_is_killed(cluster, tmp_path):
    flow = "graft = 1\nname = 'f'\n[nodes.each]\nfor_each = '${ range(30) }'\nexec = ['echo', 'item ${ item }']\n"

    async def is_archived():
        others = tuple(name for name in cluster.names if name != victim)
        slices = await client.log_slices(LogQuery("r", archived_except=others))
        return max(len(part.lines) for part in slices) == sum(step.member == victim for step in map_step.children)

    async def read_all(url, has_all):
        """Repeat a read until it is complete, since it omits the lines of a member that responds slowly."""

        async def read():
            response = await api.get(url)
            return has_all(response) and response

        return await until(read)

    async with cluster.client() as client:
        await client.start_run(Start(compile_text(flow).plan, base=tmp_path, run_id="r"))
        (map_step,) = (await client.wait("r")).steps
        victim = map_step.children[0].member
        await until(is_archived)
    async with cluster.api(next(name for name in cluster.names if name != victim)) as api:
        head = (await read_all("/runs/r/logs?after=start&limit=10", lambda page: not page.json()["warnings"])).json()
        download = await read_all("/runs/r/logs/download", lambda file: "may be missing" not in file.text)
        assert download.text.count("\n") == 30
        cluster.kill(victim)
        await cluster.leader()
        url = httpx2.URL("/runs/r/logs", params={"after": head["after"]})
        rest = (await read_all(url, lambda page: len(page.json()["warnings"]) == 1)).json()
        assert sorted(texts(head) + texts(rest)) == sorted(f"item {i}" for i in range(30))
        assert f"lines of {victim} may be missing" in rest["warnings"][0]
        await read_all("/runs/r/logs/search?q=item", lambda page: len(page.json()["items"]) == 30)
