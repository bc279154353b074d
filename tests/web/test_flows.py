"""The flow routes."""

import pytest

from graft.api.deployed_flows import package_flow
from graft_dsl import compile_file

PARAMS = """
[params]
n = { type = "int", min = 1, doc = "Count" }
mode = { type = "enum", values = ["a", "b"], default = "a" }
key = { type = "string", secret = true, default = "" }
"""
VALUE = "[nodes.a]\nvalue = 1\n"


async def deploy(api, text, name="f"):
    file = api.base / "flow.toml"
    file.write_text(f"graft = 1\nname = '{name}'\n{text}")
    request, contents = package_flow(compile_file(file))
    await api.service.send_files(contents)
    await api.service.deploy(request)


async def test_the_list_merges_deployments_schedules_and_runs(api, monkeypatch):
    monkeypatch.setattr("graft.use_cases.explanations.health.SCANNED_RUNS", 1)
    await deploy(api, VALUE, "a")
    await api.run(VALUE, "older", name="a")
    scheduled = api.compile(VALUE + "[[schedules]]\nevery = '1d'", "b")
    await api.service.set_schedules(scheduled.plan, scheduled.schedules)
    await api.run(VALUE, name="c")
    first = await api.read("/flows", limit=2)
    second = await api.read("/flows", cursor=first["next_cursor"])
    assert [
        (flow["name"], bool(flow["deployment"]), bool(flow["next_at"]), len(flow["recent_runs"]))
        for flow in first["items"] + second["items"]
    ] == [("a", True, False, 1), ("b", False, True, 0), ("c", False, False, 1)]
    assert (second["next_cursor"], (await api.read("/flows/c"))["versions"]) == (None, [])


async def test_params_describe_a_form_and_hide_secrets(api):
    await deploy(api, VALUE)
    await deploy(api, PARAMS + VALUE)
    n, mode, key = (await api.read("/flows/f"))["params"]
    assert (n["kind"], n["required"], n["min"], n["doc"]) == ("int", True, 1, "Count")
    assert (mode["choices"], mode["default"], key["secret"], key["default"]) == (["a", "b"], "a", True, None)


async def test_a_start_is_validated_and_can_be_repeated_after_a_deploy(api):
    await deploy(api, PARAMS + VALUE)
    assert (await api.post("/flows/f/runs", json={"params": {"n": 0}})).json()["code"] == "invalid_params"
    for _ in range(2):
        named = await api.post("/flows/f/runs", json={"params": {"n": 1}, "run_id": "r"})
        keyed = await api.post("/flows/f/runs", json={"params": {"n": 1}}, headers={"Idempotency-Key": "k"})
        assert (named.status_code, keyed.status_code, len(await api.service.list())) == (201, 201, 2)
        await deploy(api, VALUE)
    assert (await api.post("/flows/f/runs", json={"params": {"n": 2}, "run_id": "r"})).status_code == 409


async def test_source_changes_rollback_and_removal(api):
    await deploy(api, VALUE)
    (api.base / "image").write_bytes(b"\xff")
    await deploy(api, "[nodes.a]\nrun = 'true'\n")
    assert (await api.read("/flows/f/source", version=1))["text"].endswith(VALUE)
    assert (await api.read("/flows/f/source", path="image"))["text"] is None
    assert [item["name"] for item in (await api.read("/flows/f/changes"))["items"]] == ["a", "flow.toml", "image"]
    summary = (await api.post("/flows/f/rollback", json={"reason": "broken"})).json()
    assert (summary["version"], summary["note"]) == (1, "by ann: broken")
    assert (await api.read("/flows/f/changes"))["against"] is None
    assert (await api.post("/flows/f/rollback", json={})).status_code == 409
    assert [(await api.delete("/flows/f")).status_code for _ in range(2)] == [204, 404]


@pytest.mark.parametrize("path", ["g", "f/source?version=2", "f/source?path=../flow.toml", "f/changes?against=7"])
async def test_not_found(api, path):
    await deploy(api, VALUE)
    assert (await api.get(f"/flows/{path}")).status_code == 404
