"""The routes that list and change runs."""

from tests.support.web_api import as_user

VALUE = "[nodes.a]\nvalue = 1\n"
APPROVAL = "[nodes.a]\nwait = 'approval'\n"
PIPELINE = """
[nodes.a]
run = "echo a >> ran"
[nodes.b]
needs = ["a"]
for_each = [0, 1]
env = { N = "${ item }" }
run = "echo b[$N] >> ran; test $N = 0 -o -e fixed"
max_parallel = 1
[nodes.c]
needs = ["b"]
run = "echo c >> ran"
"""


def ids(page):
    return [item["run_id"] for item in page["items"]]


async def test_paging_is_stable_while_runs_are_added_and_deleted(api):
    for run_id in "abcd":
        await api.run(VALUE, run_id)
    first = await api.read("/runs", limit=2)
    await api.run(VALUE, "e")
    assert [(await api.delete("/runs/c")).status_code for _ in range(2)] == [204, 404]
    second = await api.read("/runs", limit=2, cursor=first["next_cursor"])
    assert (ids(first), ids(second), second["next_cursor"]) == (["d", "c"], ["b", "a"], None)


async def test_filters(api):
    await api.run(VALUE, "good")
    await api.run("[nodes.a]\nfail = 'disk full'\n", "bad", name="g")
    await api.run(APPROVAL, "asks")
    for query in ({"status": "failed"}, {"name": "g"}, {"search": "disk"}, {"where": "id == 'bad'"}, {"prefix": "b"}):
        assert ids(await api.read("/runs", **query)) == ["bad"]
    assert ids(await api.read("/runs", status="waiting")) == ids(await api.read("/runs", live=True)) == ["asks"]
    assert ids(await api.read("/runs", status="failed", where="name == 'f'")) == []


async def test_a_retry_runs_what_its_preview_shows(api):
    await api.run(PIPELINE)
    (api.base / "fixed").touch()
    for target, rerun, reused, ran in [
        ({}, ["b[1]", "c"], ["a", "b[0]"], ["b[1]", "c"]),
        ({"path": "b"}, ["b", "c"], ["a"], ["b[0]", "b[1]", "c"]),
        ({"path": "b[0]"}, ["b[0]", "c"], ["a", "b[1]"], ["b[0]", "c"]),
    ]:
        (api.base / "ran").unlink()
        preview = await api.read("/runs/r/retry-preview", **target)
        assert (preview["rerun"], preview["kept"]) == (rerun, reused)
        await api.post_ok("/runs/r/retry", **target)
        assert (await api.engine.wait("r")).generation == preview["generation"]
        assert (api.base / "ran").read_text().split() == ran
    assert (await api.get("/runs/r/retry-preview")).status_code == 409
    assert (await api.get("/runs/r/retry-preview?path=z")).status_code == 404


async def test_the_preview_of_a_rerun_from_an_old_iteration(api, monkeypatch):
    monkeypatch.setattr("graft.service.queries.run_views.MAX_ITERATIONS", 2)
    await api.run("[nodes.a]\nrun = 'true'\nrepeat = { until = 'index == 4', max = 9 }\n")
    preview = await api.read("/runs/r/retry-preview", path="a[1]")
    assert (sorted(preview["rerun"]), preview["open_ended"]) == (["a[1]", "a[2]", "a[3]", "a[4]"], ["a"])


async def test_rerunning_and_resolving_a_step_that_may_run_only_once(api):
    await api.run("[nodes.a]\nrun = 'true'\neffect = 'once'\n")
    assert "only once" in (await api.read("/runs/r/retry-preview", path="a"))["warnings"][0]
    await api.post_ok("/runs/r/retry", path="a")
    await api.engine.wait("r")
    await api.post_ok("/runs/r/resolve", path="a", answer="did", result={"id": 7})
    assert await api.service.output("r", "a") == {"id": 7}


async def test_pausing_and_cancelling_record_the_caller(api):
    await api.run(APPROVAL)
    for undo in ("unpause", "resume"):
        await api.post_ok("/runs/r/pause", reason="lunch")
        assert api.engine.summary("r").reason == "paused by ann: lunch"
        await api.post_ok(f"/runs/r/{undo}")
        assert not api.engine.summary("r").paused
    await api.post_ok("/runs/r/cancel")
    assert (await api.engine.wait("r")).reason == "cancelled by ann"


async def test_approvals(api):
    for run_id in "rs":
        await api.run(APPROVAL + "by = ['name:ann']\n", run_id)
    first = await api.read("/inbox", limit=1)
    assert ids(first) + ids(await api.read("/inbox", cursor=first["next_cursor"])) == ["r", "s"]
    assert ids(await api.read("/inbox", run_id="s")) == ["s"]
    assert (await api.post("/runs/r/approve", json={"path": "a"}, headers=as_user("bob", "author"))).status_code == 403
    await api.post_ok("/runs/r/approve", path="a")
    await api.post_ok("/runs/s/reject", path="a")
    assert [(await api.engine.wait(run_id)).status for run_id in "rs"] == ["succeeded", "failed"]


async def test_bulk_operations_report_each_run(api):
    await api.run(APPROVAL, "live")
    await api.run(VALUE, "done")
    for operation, status in (("cancel", "cancelled"), ("retry", "running")):
        result = (await api.post_ok(f"/bulk/{operation}", run_ids=["gone", "live", "done", "live"])).json()
        assert result["succeeded"] == ["live"]
        assert [(run["run_id"], run["error"]["status"]) for run in result["failed"]] == [("gone", 404), ("done", 409)]
        assert (await api.engine.wait("live")).status == status


async def test_an_artifact_is_a_download_of_its_own_run(api):
    await api.run("[nodes.a]\nrun = \"echo '<b>' > é.html\"\nartifacts = ['*.html']\n")
    await api.run(VALUE, "other")
    [artifact] = (await api.read("/runs/r/artifacts"))["items"]
    response = await api.get(f"/runs/r/artifacts/{artifact['sha256']}")
    assert (response.content, response.headers["content-type"]) == (b"<b>\n", "application/octet-stream")
    assert response.headers["content-disposition"] == "attachment; filename=\"_.html\"; filename*=UTF-8''%C3%A9.html"
    assert (await api.get(f"/runs/other/artifacts/{artifact['sha256']}")).status_code == 404
