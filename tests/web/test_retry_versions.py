"""Retries and reruns on another deployed version, starting a run again, and diffs between versions."""

import re

import pytest

from graft.api.deployed_flows import package_flow
from graft.api.inspection import RetryQuery
from graft.api.operations import Upgrade
from graft.api.runs import is_in_step
from graft.errors import Denied
from graft.plan import encode
from graft.use_cases.explanations.file_diffs import MAX_COMPARED_LINES, MAX_DIFF_LINES, diff_texts
from graft.use_cases.flows.loading import compile_flow
from graft.use_cases.repairs.upgrade_preview import upgrade_effects
from graft.web.backend import Caller
from graft.web.backends.directory import _check_token
from tests.support.web_api import as_user

ASYNC_FLOW = """
import graft

@graft.task
def fetch() -> int:
    return {fetched}

@graft.task
def divide(number: int) -> float:
    return number / {divisor}

@graft.flow
async def f() -> float:
    return await divide(await fetch())
"""


async def deploy(api, text, file="flow.toml"):
    (api.base / file).write_text(f"graft = 1\nname = 'f'\n{text}" if file == "flow.toml" else text)
    request, contents = package_flow(compile_flow(str(api.base / file)))
    await api.service.send_files(contents)
    await api.service.deploy(request)


async def start(api, run_id="r", **params):
    await api.post_ok("/flows/f/runs", run_id=run_id, params=params)
    return await api.engine.wait(run_id)


async def versions(api, run_id="r"):
    run = await api.read(f"/runs/{run_id}")
    return run["version"], run["current_version"]


async def retry(api, **request):
    """Retry the run `r`. Return the preview, and the tasks that then started."""
    preview, before = await api.read("/runs/r/retry-preview", **request), await api.read("/runs/r")
    await api.post_ok("/runs/r/retry", **request)
    assert (await api.engine.wait("r")).generation == preview["generation"]
    events = await api.service.events("r", before["last_event"])
    return preview, [event.path for event in events if event.what == "succeeded" and event.path]


async def test_a_fix_in_a_file_is_offered_and_used_only_on_request(api):
    flow = "nodes.a.value = 1\nnodes.b = { needs = ['a'], run = 'sh check.sh' }"
    (api.base / "check.sh").write_text("false")
    await deploy(api, flow)
    for run_id in "rs":
        await start(api, run_id)
    assert await versions(api) == (1, 1)
    (api.base / "check.sh").write_text("true")
    await deploy(api, flow)
    preview, succeeded = await retry(api)
    assert preview["warnings"] == ["Version 2 of f is current, but this retry uses version 1."]
    assert (succeeded, await versions(api)) == ([], (1, 2))

    bulk = await api.read("/bulk/retry-preview", run_id=["r", "x"], version=0)
    expected = {"rerun": ["b"], "kept": ["a"], "warnings": [], "version": 2, "run_version": 1}
    assert bulk["items"][0]["preview"].items() >= expected.items()
    assert bulk["failed"][0]["error"]["code"] == "unknown_run"
    assert (await api.post("/runs/r/retry", json={"version": 3})).json()["code"] == "unknown_flow"
    result = (await api.post_ok("/bulk/retry", run_ids=["r", "s", "x"], version=2)).json()
    assert (result["succeeded"], len(result["failed"])) == (["r", "s"], 1)
    for run_id in "rs":
        assert ((await api.engine.wait(run_id)).status, await versions(api, run_id)) == ("succeeded", (2, 2))
    assert (await retry(api, path="b", version=0))[1] == ["b"]  # it has nothing to upgrade to


async def test_a_bulk_retry_marks_the_runs_that_must_wait_their_turn(api):
    schedule = "schedules = [{ cron = '0 0 * * *' }]\n"
    await deploy(api, schedule + "nodes.a.fail = 'no'")
    run_ids = (await api.post_ok("/schedules/f/backfill", start="2024-01-01", end="2024-01-02")).json()["started"]
    for run_id in run_ids:
        await api.engine.wait_end(run_id)
    await deploy(api, schedule + "nodes.a.wait = 'approval'")
    result = (await api.post_ok("/bulk/retry", run_ids=[*run_ids, "x"], version=0)).json()
    assert (len(result["succeeded"]), [failure["is_blocked"] for failure in result["failed"]]) == (1, [True, False])
    assert await versions(api, result["failed"][0]["run_id"]) == (1, 2)


OLD = """
[nodes]
a.value = 1
gone.value = 1
each = { needs = ["a"], for_each = [0, 1], value = "${ item }" }
group.nodes.x.value = 1
group.nodes.y.value = 1
after = { needs = ["gone"], value = 1 }
last = { needs = ["a", "gone", "each", "group", "after"], fail = "broken" }
"""
FIXED = OLD.replace('fail = "broken"', "value = 1")
ADDED = "group.nodes.z.value = 1"


@pytest.mark.parametrize(
    ("new", "path", "rerun", "removed"),
    [
        (FIXED.replace("a.value = 1", "a.value = 2"), None, ["a", "each", "last"], []),
        (
            FIXED.replace("y.value = 1", "y.value = 2\n" + ADDED),
            None,
            ["group/y", "group/z", "last"],
            [],
        ),
        (FIXED.replace("gone", "new"), None, ["after", "last", "new"], ["gone"]),
        (FIXED, "each[1]", ["each[1]", "last"], []),
        (FIXED.replace('["gone"]', '["group"]'), "group/x", ["group/x", "after", "last"], []),
        (FIXED.replace('"${ item }"', "7"), "each[1]", ["each", "last"], []),
        (FIXED.replace("gone", "new"), "gone", ["after", "last", "new"], ["gone"]),
    ],
    ids=["changed", "inside", "replaced", "item", "rewired", "changed item", "removed start"],
)
async def test_an_upgrade_runs_what_its_preview_shows(api, new, path, rerun, removed):
    await deploy(api, OLD)
    await start(api)
    await deploy(api, new)
    preview, succeeded = await retry(api, version=2, **({"path": path} if path else {}))
    assert (preview["rerun"], preview["removed"]) == (rerun, removed)
    assert set(rerun) <= set(succeeded)
    for step in succeeded:  # the others contain a listed step, or are inside one
        assert any(is_in_step(step, listed) or is_in_step(listed, step) for listed in rerun)
    assert ((await api.service.summary("r")).status, await versions(api)) == ("succeeded", (2, 2))


@pytest.mark.slow
async def test_changed_scripts_rerun_and_changed_data_needs_a_choice(api):
    flow = "nodes.a.run = 'sh a.sh'\nnodes.b.run = 'cat b.txt'\nnodes.c = { needs = ['a', 'b'], fail = 'no' }"
    for text in ("echo 1", "echo 2"):
        for name in ("a.sh", "b.txt"):
            (api.base / name).write_text(text)
        await deploy(api, flow)
        await start(api)
    preview = await api.read("/runs/r/retry-preview", version=2)
    assert (preview["rerun"], preview["stale"][-1]) == (["a", "c"], "b.txt, which b reads, has changed")
    assert (await api.post("/runs/r/retry", json={"version": 2})).json()["code"] == "stale_steps"
    preview, succeeded = await retry(api, version=2, on_stale="rerun")
    assert (preview["rerun"], sorted(succeeded)) == (["a", "b", "c"], ["a", "b"])


TOLERATED = """
[nodes]
pull = { for_each = [1, 0], tolerate = 1, value = "${ 1 / item }" }
a = { needs = ["pull"], run = "sh a.sh" }
b = { needs = ["pull"], run = "cat b.txt" }
last = { needs = ["a", "b"], fail = "no" }
"""
PARTLY_RERUN = """
[nodes.each]
for_each = [1, 0]
nodes.pull.value = "${ 1 / item }"
nodes.b = { needs = ["pull"], run = "cat b.txt" }
max_parallel = 1
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flow", "kept"),
    [(TOLERATED, "b"), (PARTLY_RERUN, "each/b")],
    ids=["tolerated", "partly rerun"],
)
async def test_a_failed_item_does_not_hide_a_changed_file(api, flow, kept):
    for run_id, text in (("r", "echo 1"), ("s", "echo 2")):
        for name in ("a.sh", "b.txt"):
            (api.base / name).write_text(text)
        await deploy(api, flow)
        await start(api, run_id)
    preview, succeeded = await retry(api, version=2, on_stale="keep")
    assert succeeded == []
    assert any(f"b.txt has changed, but the earlier result of {kept} is kept" in text for text in preview["warnings"])


async def test_the_plan_of_an_upgrade_keeps_a_map_with_a_tolerated_failure(api):
    view = await api.run(re.sub("run = .*? }", "value = 1 }", TOLERATED))
    plan = await api.service.inspect(RetryQuery(view.run_id, plan=encode(view.plan)))
    effects = {effect.path: effect.kind for effect in upgrade_effects(view, view.plan, (), plan)}
    assert effects == {"pull": "keep", "a": "keep", "b": "keep", "last": "rerun"}


@pytest.mark.slow
async def test_a_preview_reports_kept_params_and_files_that_python_may_read(api):
    flow = """
params = {{ rate = {{ type = "int", default = {0} }}, table = {{ type = "string" }} }}
schedules = [{{ cron = "0 0 * * *", params.table = "t{0}" }}]
nodes.a.python = "query:run"
nodes.b = {{ needs = ["a"], fail = "no" }}
"""
    (api.base / "query.py").write_text("def run(): return open('q.sql').read()")
    for number in (1, 2):
        (api.base / "q.sql").write_text(f"select {number}")
        await deploy(api, flow.format(number))
        if number == 1:
            [run_id] = (await api.post_ok("/schedules/f/backfill", start="2024-01-01", end="2024-01-01")).json()[
                "started"
            ]
            await api.engine.wait_end(run_id)
    files, params = (await api.read(f"/runs/{run_id}/retry-preview", version=0))["warnings"]
    assert files.startswith("q.sql has changed")
    assert params.startswith("Version 2 changes the default of rate and the params of the schedule")


@pytest.mark.slow
@pytest.mark.parametrize("command", ["test -e fixed", "true"])
async def test_a_step_that_gave_up_is_retried_on_the_new_version(api, command):
    node = "nodes.a = {{ run = '{}', retry = {{ attempts = 1, then = 'pause' }} }}"
    await deploy(api, node.format("test -e fixed"))
    await start(api)
    (api.base / "fixed").touch()
    await deploy(api, node.format(command))
    preview, succeeded = await retry(api, version=0)
    assert (preview["rerun"], succeeded) == (["a"], ["a"])


@pytest.mark.release
async def test_an_async_flow_is_retried_and_rerun_by_an_operator(api):
    await deploy(api, ASYNC_FLOW.format(fetched=6, divisor=0), "versioned.py")
    await start(api)
    await deploy(api, ASYNC_FLOW.format(fetched=8, divisor=2), "versioned.py")
    denied = await api.post("/runs/r/retry", json={"version": 2}, headers=as_user("bo", "author"))
    assert (denied.status_code, await versions(api)) == (403, (1, 2))
    preview, succeeded = await retry(api, version=2)
    assert (set(preview["rerun"]), preview["kept"]) == (set(succeeded), ["fetch"])
    assert (await api.read("/runs/r"))["outputs"] == {"result": 3}

    await deploy(api, ASYNC_FLOW.format(fetched=8, divisor=2).replace("await fetch()", "5"), "versioned.py")
    mismatch = await api.post("/runs/r/retry", json={"version": 3, "path": "divide"})
    assert (mismatch.status_code, await versions(api)) == (409, (2, 3))
    await deploy(api, ASYNC_FLOW.format(fetched=10, divisor=2), "versioned.py")
    preview, succeeded = await retry(api, version=4, path="fetch")
    assert (set(preview["rerun"]), preview["kept"], len(succeeded)) == ({"fetch", "divide", "flow"}, [], 3)
    assert (await api.read("/runs/r"))["outputs"] == {"result": 5}


async def test_an_upgrade_cannot_remove_an_approval_of_another_user(api):
    await deploy(api, "nodes.a.run = 'false'\nnodes.ask = { needs = ['a'], wait = 'approval', by = ['name:ann'] }")
    await start(api)
    await deploy(api, "nodes.a.value = 1")
    denied = await api.post("/runs/r/retry", json={"version": 2}, headers=as_user("bo", "operator"))
    assert (denied.status_code, await versions(api)) == (403, (1, 2))

    # `graft ui` submits in its owner's name, which must not extend to the holder of a token.
    content, owner = (await api.service.deployment("f")).content, api.service.for_caller("ann", frozenset({"operator"}))
    with pytest.raises(Denied, match="token:ci may not answer ask"):
        await _check_token(owner, Caller("token:ci", frozenset({"author"})), Upgrade("r", content.plan))


async def test_a_run_from_a_file_has_no_version(api):
    await api.run("nodes.a.fail = 'no'")
    assert await versions(api) == (None, None)
    assert (await api.post("/runs/r/retry", json={"version": 0})).json()["code"] == "unknown_flow"
    await deploy(api, "nodes.a.value = 1")
    assert await versions(api) == (None, 1)


async def test_the_params_to_run_again_omit_secret_and_large_values(api):
    declared = "[params]\nn.type = 'int'\nkey = { type = 'string', secret = true }\ntext.type = 'string'\n"
    await api.run(declared + "[nodes.a]\nvalue = 1", params={"n": 2, "key": "hunter2", "text": "x" * (7 << 20)})
    assert await api.read("/runs/r/params") == {"values": {"n": 2}, "omitted": ["key", "text"], "texts": {"n": "2"}}


async def test_the_diff_of_a_file(api):
    (api.base / "rates").write_text("".join(f"{number}\n" for number in range(1, 10)))
    await deploy(api, "nodes.a.run = 'true'")
    assert (await api.get("/flows/f/diff?path=rates")).status_code == 404
    (api.base / "rates").write_text((api.base / "rates").read_text().replace("8", "x\u202e"))
    (api.base / "image").write_bytes(b"\xff")
    (api.base / "note").write_text("new")
    await deploy(api, "nodes.a.run = 'true'")

    async def lines(path):
        diff = await api.read("/flows/f/diff", path=path)
        return diff["lines"] and [(line["change"], line["old"], line["new"], line["text"]) for line in diff["lines"]]

    assert (await lines("rates"))[2:] == [
        ("same", 7, 7, "7"),
        ("removed", 8, None, "8"),
        ("added", None, 8, "x\\u202e"),
        ("same", 9, 9, "9"),
    ]
    assert [await lines(path) for path in ("note", "image", "flow.toml")] == [[("added", None, 1, "new")], None, []]
    assert (await api.get("/flows/f/diff?path=missing")).status_code == 404


def test_diffs_are_bounded():
    middle = "".join(f"{number}\n" for number in range(MAX_COMPARED_LINES))
    assert diff_texts(f"a\n{middle}a\n", f"b\n{middle}b\n") is None
    assert len(diff_texts(f"{middle}a\n{middle}", f"{middle}b\n{middle}")) == 8
    assert len(diff_texts("", middle * 2)) == MAX_DIFF_LINES + 1


async def test_a_retry_reruns_a_stale_pure_step(api):
    nodes = "nodes.a = { run = 'cat source', effect = 'pure' }\nnodes.b.run = 'true'\n"
    (api.base / "source").write_text("buggy")
    await api.run(nodes + "nodes.c = { needs = ['a', 'b'], run = 'grep fixed source' }")
    (api.base / "source").write_text("fixed")
    preview, succeeded = await retry(api)
    assert succeeded == preview["rerun"] == ["a", "c"]
    assert preview["warnings"] == ["a runs again, because source has changed."]


async def test_a_retry_of_another_generation_is_a_conflict(api):
    await api.run("nodes.a.fail = 'no'")
    seen = (await api.read("/runs/r/retry-preview"))["current_generation"]
    await retry(api)
    assert (await api.post("/runs/r/retry", json={"generation": seen})).status_code == 409
    assert (await api.post_ok("/bulk/retry", run_ids=["r"], generations={"r": seen})).json()["succeeded"] == []
    await api.post_ok("/runs/r/retry", generation=seen + 1)
