"""The routes for the tables in results, and the previews of artifacts."""

import io
import pickle

import numpy as np
import psutil
import pyarrow.parquet as pq
import pydantic
import pytest

from graft.api.runs import END_CURSOR
from graft.values import encode
from graft.web.previews import converter
from graft.web.previews.files import HEAD_BYTES, preview_file
from graft.web.previews.results import MarkedResult, find_tables
from graft_dsl import compile_text
from tests.support.waiting import until
from tests.support.web_cluster import web_cluster

TASKS = """
import dataclasses
import numpy as np, pandas as pd

@dataclasses.dataclass
class Split:
    rows: object

def frame(): return pd.DataFrame({"n": range(2_000_000), "text": "=1"})
def nested(): return {"a/b": [Split(np.arange(3))], "n": 1, "eye": np.eye(2, dtype=int)}
def spilled(): return {"text": "x" * 2_000_000, "array": np.arange(2)}
def pickled(): return range(3)
"""


async def run_task(api, name, options=""):
    (api.base / "preview_tasks.py").write_text(TASKS)
    node = f"[nodes.a]\npython = 'preview_tasks:{name}'\n{options}\n[outputs]\nout = '${{ a.out }}'\n"
    await api.run(node)
    assert (await api.service.summary("r")).status == "succeeded"


@pytest.mark.release
async def test_a_frame_has_a_preview_and_downloads(api):
    await run_task(api, "frame")
    [table] = (await api.read("/runs/r/tables", path="a"))["items"]
    assert (table["pointer"], table["type"], table["rows"]) == ("", "pandas.DataFrame", 2_000_000)
    preview = await api.read("/runs/r/tables/preview", pointer="/out")
    assert [(column["name"], column["is_numeric"]) for column in preview["columns"]] == [("n", True), ("text", False)]
    assert preview["rows"] == [[str(n), "=1"] for n in range(50)]
    response = await api.get("/runs/r/tables/download?path=a&format=parquet")
    assert 'filename="r-a.parquet"' in response.headers["content-disposition"]
    assert pq.read_table(io.BytesIO(response.content))["n"].to_pylist() == list(range(2_000_000))


@pytest.fixture
def cluster(tmp_path):
    with web_cluster(tmp_path, settings={"encryption.key": "k" * 32}) as cluster:
        yield cluster


@pytest.mark.release
async def test_every_member_and_a_client_read_an_encrypted_frame(cluster, tmp_path):
    (tmp_path / "preview_tasks.py").write_text(TASKS)
    plan = compile_text("graft = 1\nname = 'f'\nnodes.a.python = 'preview_tasks:frame'", base=tmp_path).plan
    async with cluster.client() as client:
        await client.start(plan, base=tmp_path, run_id="r")
        async for _ in client.watch("r", END_CURSOR):
            pass
        body, converters = (await find_tables(client, "r", "a"))[0][""], converter.Converters()
        assert (await converters.preview(client, body)).rows[49] == ("49", "=1")
        async with converters.open_download(client) as process:
            data = b"".join([chunk async for chunk in process.convert(body, "parquet")])
        assert pq.read_table(io.BytesIO(data))["n"].to_pylist() == list(range(2_000_000))
    (tmp_path / "a/files" / body["blob"]["sha256"]).unlink(missing_ok=True)
    for name in cluster.names:
        async with cluster.api(name) as api:
            assert (await api.get("/runs/r/tables/preview?path=a")).json()["rows"][49] == ["49", "=1"]

    def processes():
        children = psutil.Process(cluster.processes["a"].pid).children()
        return [child for child in children if "graft.values.tables" in child.cmdline()]

    async with cluster.api("a") as api, api.stream("GET", "/runs/r/tables/download?path=a") as response:
        assert response.status_code == 200
        [process] = processes()
    await until(lambda: not process.is_running())  # an abandoned download stops


async def test_nested_tables_are_listed_and_are_part_of_the_download(api):
    await run_task(api, "nested")
    tables = await api.read("/runs/r/tables", path="a")
    assert [table["pointer"] for table in tables["items"]] == ["/a~1b/0/rows", "/eye"]
    expected = {"a/b": [{"rows": [0, 1, 2]}], "n": 1, "eye": [[1, 0], [0, 1]]}
    assert await api.read("/runs/r/step/output", path="a") == expected
    for route in ("r/tables?path=b", "x/tables", "r/tables/preview?pointer=/n", "r/tables/download?path=a"):
        assert (await api.get(f"/runs/{route}")).status_code == 404, route


def test_a_table_in_a_model_is_found():
    class Report(pydantic.BaseModel, arbitrary_types_allowed=True):
        weights: np.ndarray

    assert list(MarkedResult(encode({1: Report(weights=np.eye(2))})).tables()) == ["/1/weights"]


async def test_a_spilled_result_is_searched_up_to_a_limit(api, monkeypatch):
    await run_task(api, "spilled")
    assert [table["pointer"] for table in (await api.read("/runs/r/tables"))["items"]] == ["/out/array"]
    monkeypatch.setattr("graft.api.spilled_values.MAX_INLINED_BYTES", 1000)
    assert await api.read("/runs/r/tables", path="a") == {"items": [], "total": 0, "is_complete": False}


async def test_a_pickle_is_downloaded_as_it_is(api):
    await run_task(api, "pickled", "pickle = true")
    assert (await api.read("/runs/r/tables", path="a"))["items"] == []
    assert pickle.loads((await api.get("/runs/r/step/output?path=a")).content) == range(3)


async def test_failures_and_limits_of_the_converter_are_reported(api, monkeypatch):
    async def problem(route):
        response = await api.get(f"/runs/r/{route}")
        return response.status_code, response.json()["detail"]

    await run_task(api, "nested")
    without_numpy = "import sys; sys.modules['numpy'] = None; from graft.values.tables.__main__ import main; main()"
    monkeypatch.setattr(converter, "ARGUMENTS", ("-c", without_numpy))
    assert await problem("step/output?path=a") == (422, "this needs a recent version of numpy")
    monkeypatch.setattr(converter, "ARGUMENTS", ("-c", "pass"))
    assert await problem("tables/download?pointer=/out/eye") == (422, "the process that converts tables has exited")
    monkeypatch.setattr(converter, "MAX_DOWNLOADS", 0)
    monkeypatch.setattr(converter, "PREVIEW_SECONDS", 0)
    for route in ("download", "preview"):
        assert (await problem(f"tables/{route}?pointer=/out/eye"))[0] == 429


async def test_an_artifact_has_a_preview_of_its_first_rows(api):
    await api.run("[nodes.a]\nrun = 'seq 0 99999 > n.csv; touch empty'\nartifacts = ['n.csv', 'empty']\n")
    hashes = {item["name"]: item["sha256"] for item in (await api.read("/runs/r/artifacts"))["items"]}
    preview = await api.read(f"/runs/r/artifacts/{hashes['n.csv']}/preview")
    assert (preview["kind"], preview["is_truncated"]) == ("table", True)
    assert preview["table"]["rows"] == [[str(n)] for n in range(1, 51)]
    assert (await api.read(f"/runs/r/artifacts/{hashes['empty']}/preview"))["text"] == "the file is empty"
    assert (await api.get(f"/runs/r/artifacts/{'0' * 64}/preview")).status_code == 404


@pytest.mark.parametrize(
    ("name", "data", "kind", "text"),
    [
        ("plot", b"\x89PNG\r\n\x1a\n\0", "image", ""),
        ("plot.png", b"<svg onload=f()>", "text", "<svg onload=f()>"),
        ("page.html", b"<b>\r\n\xe2\x80\xae", "text", "<b>\n\\u202e"),
        ("a.JSON", b'{"id":12345678901234567890}', "json", '{\n  "id": 12345678901234567890\n}'),
        ("a.json", b"{", "text", "{"),
        ("a.json", b"[" * 99 + b"]" * 99, "text", "[" * 99 + "]" * 99),
        ("a.md", "# é".encode("utf-16"), "markdown", "# é"),
        ("a.csv", b"PK\x03\x04\0", "none", "this type of file has no preview"),
    ],
    ids=lambda value: str(value)[:10],
)
def test_the_kind_of_a_file(name, data, kind, text):
    preview = preview_file(name, data, len(data))
    assert (preview.kind, preview.text) == (kind, text)


def test_a_cut_file_shows_no_partial_row_or_character():
    table = preview_file("a.csv", b'\xef\xbb\xbfa;b\n"x\ny";1,5\nz\nw;12', HEAD_BYTES).table
    assert [(column.name, column.is_numeric) for column in table.columns] == [("a", False), ("b", True)]
    assert table.rows == (("x\\ny", "1,5"), ("z", None))
    assert preview_file("a.txt", "aé".encode()[:-1], HEAD_BYTES).text == "a"
    assert preview_file("a.gif", b"GIF89a", 1 << 30).kind == "none"
