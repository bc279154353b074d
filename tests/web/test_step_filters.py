"""The `path` filter of logs, artifacts and events."""

import re

import msgspec

from graft.api.inspection import LogQuery
from graft.storage.blobs import BlobDirectory
from graft.worker.logs.archive import LogChunk, new_segments
from graft.worker.logs.slices import read_slice
from graft.worker.logs.store import LogStore

FLOW = """
[nodes.g.nodes.m]
for_each = "${ ['a', 'b'] }"
run = 'echo "word-$ITEM" | tee out.txt'
env = { ITEM = "${ item }" }
artifacts = ["out.txt"]

[nodes.gx]
run = "echo word-c | tee other.txt"
artifacts = ["other.txt"]
"""
LOG_ROUTES = ("logs?", "logs/search?q=word&", "logs/stream?", "logs/download?")


async def test_a_path_selects_the_steps_inside_it(api, tmp_path):
    await api.run(FLOW)
    store, blobs = LogStore(api.engine.log_directory), BlobDirectory(tmp_path / "archive")
    chunk = LogChunk("a", "a", 0, msgspec.msgpack.encode(new_segments(store, "r", {}, store.sizes("r"))))
    for path, expected in {"": "abc", "g": "ab", "g/m": "ab", "g/m[1]": "b", "gx": "c"}.items():
        texts = [(await api.get(f"/runs/r/{route}path={path}")).text for route in LOG_ROUTES]
        archived = read_slice(LogQuery("r", path, archived_except=("b",), nested=True), store, "b", [chunk], blobs)
        for text in (*texts, repr(archived.lines)):
            assert sorted(re.findall("word-(.)", text)) == list(expected), text
        assert len((await api.read("/runs/r/artifacts", path=path))["items"]) == len(expected)


async def test_an_unknown_step_is_an_error_but_a_pending_one_is_not(api):
    await api.run("[nodes.ask]\nwait = 'approval'\n[nodes.g]\nneeds = ['ask']\n[nodes.g.nodes.a]\nvalue = 1\n")
    for route in (*LOG_ROUTES, "artifacts?", "events?"):
        response = await api.get(f"/runs/r/{route}path=typo")
        assert (response.status_code, response.json()["detail"]) == (404, "run r has no step typo")
    assert (await api.read("/runs/r/logs", path="g/a"))["lines"] == []
