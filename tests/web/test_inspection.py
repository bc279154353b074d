"""The read models of the run and flow pages, through their routes."""

import itertools
from collections import Counter

import pytest

from graft.api.json_records import walk_steps
from graft.api.operations import Approve, Cancel, Pause, Retry, Upgrade
from graft.service.queries.inspection.states import Pacer

PIPELINE = """
[nodes.fetch]
run = "echo fetched | tee data.txt"
artifacts = ["data.txt"]
[nodes.each]
needs = ["fetch"]
for_each = ["a", "b"]
[nodes.each.nodes.first]
value = "${ item }"
[nodes.each.nodes.second]
value = "${ first.out + '!' }"
[nodes.gate]
needs = ["each"]
wait = "approval"
[nodes.ship]
needs = ["gate"]
[nodes.ship.nodes.pack]
value = 1
[nodes.ship.nodes.send]
value = "${ pack.out }"
[finally.tidy]
value = 0
"""
WIDE = "[nodes.each]\nfor_each = '${ range(250) }'\nvalue = '${ 1 / (item % 100 - 7) }'\n"
SAGA = """
[nodes.keep]
value = 1
[nodes.book]
needs = ["keep"]
for_each = [1, 2]
run = "true"
undo = { run = "true" }
[nodes.pay]
needs = ["book"]
[nodes.pay.nodes.quote]
value = 2
[nodes.pay.nodes.gate]
needs = ["quote"]
wait = "approval"
[nodes.pay.nodes.charge]
needs = ["gate"]
run = "test -e fixed"
[nodes.poll]
needs = ["pay"]
run = "true"
repeat = { until = "${ index == 2 }", max = 5 }
[finally.tidy]
value = 0
"""


async def nodes(api, **query):
    return {node["path"]: node for node in (await api.read("/runs/r/graph", **query))["nodes"]}


async def all_items(api, url, **query):
    items, cursor = [], ""
    while cursor is not None:
        page = await api.read(url, cursor=cursor, **query)
        items, cursor = items + page["items"], page["next_cursor"]
    return items


async def submit(api, operation):
    await api.service.submit(operation)
    await api.engine.wait("r")


async def test_graph_collapses_maps_and_shows_scopes_that_have_not_started(api):
    await api.run(PIPELINE)
    graph = await api.read("/runs/r/graph")
    assert [(node["path"], node["parent"], node["shape"], node["status"]) for node in graph["nodes"]] == [
        ("fetch", "", "step", "succeeded"),
        ("each", "", "map", "succeeded"),
        ("gate", "", "step", "waiting"),
        ("ship", "", "scope", "pending"),
        ("ship/pack", "ship", "step", "pending"),
        ("ship/send", "ship", "step", "pending"),
        ("tidy", "", "step", "pending"),
    ]
    assert {"{source} {target} {kind}".format(**edge) for edge in graph["edges"]} == {
        "fetch each needs",
        "each gate needs",
        "gate ship needs",
        "ship/pack ship/send needs",
        "ship tidy finally",
    }
    assert graph["nodes"][1]["counts"] == {"succeeded": 2}
    assert list(await nodes(api, path="each[1]")) == ["each[1]/first", "each[1]/second"]
    run = await api.read("/runs/r")
    assert (run["status"], run["operations"], run["last_event"]) == ("waiting", ["cancel", "pause"], graph["seq"])


async def test_step_details(api):
    await api.run(PIPELINE)
    fetch = await api.read("/runs/r/step", path="fetch")
    assert [artifact["name"] for artifact in fetch["artifacts"]] == ["data.txt"]
    assert [attempt["outcome"] for attempt in fetch["attempts"]] == ["succeeded"]
    assert "echo fetched" in str(fetch["inputs"])
    assert (await api.read("/runs/r/step", path="each[1]/second"))["output"] == "b!"
    assert (await api.read("/runs/r/step", path="each"))["output"][0] == {"first": "a", "second": "a!"}
    for path, code in {"gate": "person", "ship": "need", "ship/send": "need"}.items():
        assert (await api.read("/runs/r/step", path=path))["causes"][0]["code"] == code


async def test_a_cached_step_has_the_earlier_result(api):
    for run_id in ("miss", "hit"):
        await api.run("[nodes.a]\nrun = 'echo $$'\ncache = '1d'\n", run_id)
    miss, hit = [await api.read(f"/runs/{run_id}/step", path="a") for run_id in ("miss", "hit")]
    assert hit["output"] == miss["output"] is not None


async def test_a_failed_step_has_its_attempts_and_traceback(api):
    (api.base / "inspected.py").write_text("def fail():\n    print('noise')\n    raise ValueError('<b>')\n")
    await api.run("[nodes.a]\npython = 'inspected:fail'\nretry = { attempts = 2, initial = '1ms' }\n")
    step = await api.read("/runs/r/step", path="a")
    assert [attempt["outcome"] for attempt in step["attempts"]] == ["backing_off", "failed"]
    assert step["traceback"].startswith("Traceback")
    assert step["traceback"].count("ValueError: <b>") == 1
    earlier = await api.read("/runs/r/step", path="a", at=(await all_items(api, "/runs/r/events", path="a"))[0]["seq"])
    assert (earlier["error"], earlier["traceback"]) == (None, "")


@pytest.mark.parametrize("policy", ["tolerate = 3", "max_parallel = 2"])
async def test_items_are_counted_paged_and_filtered(api, policy):
    (map_step,) = (await api.run(WIDE + policy)).steps
    expected = {f"each[{i}]": "cancelled" for i in range(250)} | {step.path: step.status for step in map_step.children}
    items = await all_items(api, "/runs/r/items", path="each")
    assert [(item["path"], item["status"]) for item in items] == list(expected.items())
    assert (await nodes(api))["each"]["counts"] == Counter(expected.values())
    failed = await all_items(api, "/runs/r/items", path="each", status="failed", limit=1)
    assert failed == [item for item in items if item["status"] == "failed"] != []
    assert await all_items(api, "/runs/r/items", path="each", search="249") == items[-1:]
    assert (await api.read("/runs/r/step", path="each[249]"))["step"]["status"] == expected["each[249]"]


async def test_the_result_of_a_large_map_is_a_download(api):
    await api.run(WIDE + "tolerate = 3")
    step = await api.read("/runs/r/step", path="each")
    assert (step["has_output"], step["output"], bool(step["output_note"])) == (True, None, True)
    assert len(await api.read("/runs/r/step/output", path="each")) == 250


async def test_counting_a_map_with_a_few_failures_does_not_scan_it(api, monkeypatch):
    await api.run(WIDE + "tolerate = 3")
    monkeypatch.setattr(Pacer, "is_due", lambda _: pytest.fail("an item was scanned"))
    assert (await nodes(api))["each"]["counts"] == {"failed": 3, "succeeded": 247}


async def test_items_with_keys(api):
    await api.run("[nodes.each]\nfor_each = { 'EU/west' = 1, us = 2 }\nvalue = '${ item }'\n")
    (item,) = await all_items(api, "/runs/r/items", path="each", search="eu/")
    assert (await api.read("/runs/r/step", path=item["path"]))["output"] == 1


@pytest.mark.slow
async def test_events_are_paged_filtered_and_sampled(api):
    await api.run(WIDE.replace("250", "1500") + "tolerate = 15")
    events = await all_items(api, "/runs/r/events", limit=700)
    assert [event["seq"] for event in events] == [event.seq for event in api.engine.events("r")]
    assert await all_items(api, "/runs/r/events", order="desc", limit=700) == events[::-1]
    assert len(await all_items(api, "/runs/r/events", what="failed", limit=4)) == 15
    of_item = [event for event in events if event["path"] == "each[7]"]
    assert await all_items(api, "/runs/r/events", path="each[7]") == of_item
    assert await all_items(api, "/runs/r/events", search="EACH[7]") == of_item
    history = await api.read("/runs/r/history")
    assert history["total"] == len(events) > 1000 >= len(history["events"]) >= 500
    stride = events.index(history["events"][1])
    assert history["events"] == [*events[:-1:stride], events[-1]]


@pytest.mark.release
async def test_earlier_states_match_what_was_observed_across_retries_and_undos(api):
    async def state(**query):
        graph = await nodes(api, **query)
        return {path: (node["status"], node["counts"], node["is_undone"]) for path, node in graph.items()}

    async def observe():
        observed[(await api.read("/runs/r"))["last_event"]] = await state()
        for seq, expected in observed.items():
            assert await state(at=seq) == expected

    observed, approve = {}, Approve("r", "pay/gate")
    await api.run(SAGA)
    await observe()
    await submit(api, approve)
    await observe()
    assert (await api.read("/runs/r/step", path="book[1]"))["step"]["is_undone"]
    assert (await api.read("/runs/r/items", path="book.undo"))["counts"] == {"succeeded": 2}
    assert [item["is_undone"] for item in await all_items(api, "/runs/r/items", path="book")] == [True, True]
    (api.base / "fixed").touch()
    again = [Retry("r"), approve, Retry("r", "pay/gate"), Cancel("r"), Retry("r"), approve, Retry("r", "poll[1]")]
    for operation in again:
        await submit(api, operation)
        await observe()
    for event in await all_items(api, "/runs/r/events"):
        if event["path"] and event["what"] != "answered":
            step = await api.read("/runs/r/step", path=event["path"], at=event["seq"])
            assert step["step"]["status"] == event["what"], event
    first = min(observed)
    assert (await api.read("/runs/r/step", path="keep", at=first))["output"] == 1
    assert not (await api.read("/runs/r/step", path="pay/quote", at=first))["has_output"]


async def test_earlier_states_of_a_paused_and_upgraded_run(api):
    await api.run(PIPELINE)
    before = await api.read("/runs/r/graph")
    await submit(api, Upgrade("r", api.compile(PIPELINE + "[nodes.extra]\nvalue = 3\n").plan))
    await api.service.submit(Pause("r", "lunch"))
    earlier = await nodes(api, at=before["seq"])
    assert earlier.pop("extra")["status"] == "pending"
    assert [node["status"] for node in earlier.values()] == [node["status"] for node in before["nodes"]]
    run = await api.read("/runs/r")
    assert run["operations"] == ["cancel", "unpause"]
    assert (await api.read("/runs/r/graph", at=run["last_event"]))["status"] == "paused"


async def test_the_critical_path_covers_the_timeline(api):
    view = await api.run(PIPELINE)
    timeline, explanation = await api.read("/runs/r/timeline"), await api.read("/runs/r/explanation")
    bars, links = {bar["step"]["path"]: bar for bar in timeline["bars"]}, timeline["critical_path"]
    assert list(bars) == [step.path for step in walk_steps(view.steps) if step.started_at]
    assert (links[0]["since"], links[-1]["until"]) == (timeline["since"], timeline["until"])
    assert all(left["until"] == right["since"] for left, right in itertools.pairwise(links))
    assert bars["fetch"]["critical_ms"] > 0
    assert (len(bars["fetch"]["attempts"]), bars["each[0]/first"]["depth"]) == (1, 2)
    assert sum(activity["took_ms"] for activity in explanation["spent"]) == explanation["elapsed_ms"]
    assert "gate" in [step["path"] for step in explanation["steps"]]


async def test_grid_and_trends_span_versions(api):
    await api.run("[nodes.g.nodes.old]\nvalue = 1\n", "r1")
    await api.run("[nodes.g.nodes.new]\nvalue = 1\n[nodes.z]\nneeds = ['g']\nrun = 'false'\n", "r2")
    await api.run("[nodes.a]\nvalue = 1\n", "other", name="other")
    grid, trends = await api.read("/flows/f/grid"), await api.read("/flows/f/trends")
    assert [(row["path"], *(cell and cell["status"] for cell in row["cells"])) for row in grid["rows"]] == [
        ("g", "succeeded", "succeeded"),
        ("g/new", "succeeded", None),
        ("g/old", None, "succeeded"),
        ("z", "failed", None),
    ]
    assert trends["runs"] == grid["runs"]
    assert (trends["success_rate"], trends["median_ms"]) == (0.5, grid["runs"][1]["took_ms"])
    assert (await api.read("/flows/unused/trends"))["success_rate"] is None


async def test_secrets_appear_in_no_response(api):
    flow = """
[params]
key = { type = "string", secret = true }
[nodes.each]
for_each = [1]
env = { KEY = "${ params.key }" }
run = "printenv KEY; printenv KEY >&2; false"
"""
    await api.run(flow, params={"key": "hunter2-hunter2"})
    whole = ["", "/graph", "/timeline", "/explanation", "/assessment", "/events", "/history", "/logs", "/logs/download"]
    for suffix in [*whole, "/step?path=each[0]", "/items?path=each", "/logs/stream", "/events/stream"]:
        response = await api.get(f"/runs/r{suffix}")
        assert (response.status_code, "hunter2" in response.text) == (200, False), suffix
    assert (await api.read("/runs/r/logs"))["lines"]
    assert not (await api.read("/runs/r/logs/search", q="hunter"))["items"]


async def test_bad_requests(api):
    await api.run(PIPELINE)
    missing = ["x", "x/stream", "x/logs", "x/logs/download", "r/step/output?path=gate"]
    for path in ["nope", "each[2]", "each/each", "each[0][0]", "each[0][99]", "fetch/x", "fetch.undo", "/", "each[-1]"]:
        missing += [f"r/{route}?path={path}" for route in ("step", "graph", "items", "step/output")]
    invalid = ["items?path=fetch", "items?path=each&status=x", "events?cursor=²", "graph?at=-1", "logs?after=é"]
    invalid += ["logs?after=start&before=start", "logs/search?q=", "logs/search?q=a&cursor=AA", "logs/stream?after=x"]
    expected = dict.fromkeys(missing, 404) | {f"r/{url}": 400 for url in invalid}
    assert {url: (await api.get(f"/runs/{url}")).status_code for url in expected} == expected
