"""The commands and routes that read runs, on runs of async flows."""

import json
import re
import shutil
from pathlib import Path

import pytest
from attrs import evolve

import graft as library
from graft import RunFailed
from graft.api.inspection import OutlineQuery, RetryQuery
from graft.api.json_records import walk_steps
from graft.api.operations import Retry
from graft.api.runs import CallView, RunView, StepView, Template
from graft.api.starts import Start
from graft.api.wire import pack, unpack
from graft.client import Client
from graft.errors import UnknownRun
from graft.member.server.monitoring import flow_metrics as metrics
from graft.member.server.monitoring.spans import run_spans
from graft.observability.instruments import Registry
from graft.use_cases.explanations.inspection.nurseries import nest
from graft.use_cases.flows.loading import compile_flow
from tests.cli import conftest as cli
from tests.support.servers import open_services
from tests.support.web_api import open_api

graft, generous_limits, plain_environment = cli.graft, cli.generous_limits, cli.plain_environment  # fixtures

FLOWS = Path(__file__).with_name("shown_flows.py")


def at(mark):
    """Return the source location of the line that ends with the comment `mark`."""
    lines = FLOWS.read_text().splitlines()
    return f"flows.py:{next(number for number, line in enumerate(lines, 1) if line.endswith(f'# {mark}'))}"


def rows(text):
    """Return the lines of some output without durations and padding."""
    return [" ".join(re.sub(r"\b[\d.]+m?s\b", "", line).split()) for line in text.splitlines()]


@pytest.fixture(autouse=True)
def flows(tmp_path, monkeypatch):
    monkeypatch.setattr("graft.service.runs.POLL_SECONDS", 0.01)
    return Path(shutil.copy(FLOWS, tmp_path / "flows.py"))


@pytest.fixture
async def api(tmp_path):
    async with open_api(tmp_path) as api:
        yield api


async def start(api, name, **params):
    await api.service.start_run(Start(compile_flow(f"flows.py:{name}").plan, params, Path.cwd(), "r"))
    await api.engine.wait("r")
    return await api.service.get("r")


# Commands


@pytest.mark.slow
def test_a_failed_run_is_blamed_on_the_uncaught_call(graft):
    run = graft("run", "flows.py:order", "--id", "r", "--card", "bad", "--undo")
    summary = run.err[run.err.index("order failed") :]
    assert run.code == 1
    assert summary.index(f"{at('uncaught')} in order") < summary.index("└ charge-2") < summary.index("in charge")
    assert "│ charging bad" in summary
    assert "graft logs r charge-2" in summary
    assert "tolerated" not in summary
    assert "deadline" not in run.err

    shown = graft("show", "r").out
    assert re.search(rf"\n  nursery at {at('nursery')}\n    ✓ quote .*\n    ✓ quote-2 .*\n  ✓ reserve", shown)
    assert f"✗ charge at {at('caught')} python.ValueError: bad declined" in rows(shown)
    assert '{"card": "bad"}' in graft("show", "r", "charge").out
    assert "dag/quote[1]" in graft("show", "r", "dag/quote").out

    explained = graft("explain", "r").out
    assert "undone by reserve.undo, because charge-2 failed" in explained
    assert explained.count("the flow did not fail with this error") == 1
    assert re.search(r"\ncharge failed: .*\n  the flow did not fail", explained)

    graph = json.loads(graft("graph", "--run", "r", "--format", "json").out)
    nodes = {node["path"]: node for node in graph["nodes"]}
    assert (nodes["quote-2"]["parent"], nodes["#1"]["line"], nodes["dag/quote"]["total"]) == ("#1", at("nursery"), 2)
    edges = {(edge["source"], edge["target"]) for edge in graph["edges"]}
    assert edges >= {("#1", "reserve"), ("charge", "child"), ("charge", "dag"), ("dag", "charge-2")}
    for format_ in ("text", "mermaid", "dot", "svg"):
        drawing = graft("graph", "--run", "r", "--format", format_).out
        assert all(text in drawing for text in ("nursery", at("nursery"), at("uncaught"), "charge-2")), format_

    for arguments in (["events", "r"], ["logs", "r"], ["artifacts", "r"], ["show", "r", "reserve.undo", "--json"]):
        assert graft(*arguments).code == 0, arguments
    assert "`graft resolve` first: ship" in graft("retry", "r", "--plan").err


@pytest.mark.release
def test_a_waiting_run_names_the_line_of_each_branch(graft):
    run = graft("run", "flows.py:waits", "--id", "r")
    assert run.code == 3
    assert f"gate approval: Ship? at {at('approval')}" in rows(run.err)
    assert "graft retry" not in run.err
    assert "graft resume" not in run.err
    assert f"◌ card at {at('signal')} signal: card" in rows(graft("show", "r").out)
    explained = rows(graft("explain", "r", "flow").out)
    assert {f"at {at('signal')} it waits for card", f"at {at('approval')} it waits for gate"} <= set(explained)
    assert [json.loads(line)["path"] for line in graft("inbox", "--json").out.splitlines()] == ["gate"]
    assert "has not finished" in graft("retry", "r", "--plan").err
    assert graft("approve", "r/gate").code == 3
    assert graft("signal", "r", "card").code == 0


@pytest.mark.slow
def test_run_waits_for_a_short_deadline(graft):
    run = graft("run", "flows.py:brief")
    assert (run.code, json.loads(run.out)) == (0, {"result": True})
    assert "deadline expired" in rows(run.err)


def test_run_stops_following_a_restarted_flow_that_waits(graft):
    run = graft("run", "flows.py:endless", "--id", "r")
    assert run.code == 3
    assert "flow restarted with an empty history" in rows(run.err)
    assert [json.loads(line).get("path") for line in graft("show", "r", "--json").out.splitlines()] == [
        *(None, "flow", "quote@2", "card@2")
    ]


@pytest.mark.slow
def test_a_diverged_run_says_how_to_continue(graft, tmp_path):
    graft("run", "flows.py:fickle", "--id", "r")
    (tmp_path / "fixed").touch()
    signalled = graft("signal", "r", "card")
    assert "graft upgrade r --to FLOW" in signalled.err
    assert "must make the same calls" in signalled.err
    explained = graft("explain", "r").out
    assert "graft upgrade r" in explained
    assert "graft resolve" not in explained


@pytest.mark.release
def test_commands_that_need_a_static_graph_say_so(graft):
    assert "known only as it runs" in graft("graph", "flows.py:brief").out
    graft("run", "flows.py:child", "--vendor", "a", "--id", "r")
    assert "graft retry RUN --from quote" in graft("run", "flows.py:child", "--vendor", "a", "--from", "quote").err
    workload = graft("runs", "--workload")
    assert (workload.out, "cannot have async flows" in workload.err) == ("", True)
    replayed = graft("replay", "r", "--trace")
    assert (replayed.code, "has an async flow" in replayed.err) == (2, True)


@pytest.mark.slow
def test_the_library_reports_both_tracebacks():
    with pytest.raises(RunFailed, match=r"(?s)in order.*charge-2: .*in charge") as caught:
        library.run("flows.py:order", {"card": "bad"})
    assert (caught.value.step, caught.value.error.node) == ("charge-2", "flow")


# Routes


@pytest.mark.release
async def test_the_graph_has_nurseries_at_every_event(api):
    await start(api, "order", card="bad", undo=True)
    graph = await api.read("/runs/r/graph")
    nodes = {node["path"]: node for node in graph["nodes"]}
    assert (nodes["#1"]["kind"], nodes["#1"]["line"], nodes["quote"]["parent"]) == ("nursery", at("nursery"), "#1")
    assert (nodes["child/quote"]["parent"], nodes["dag/quote"]["shape"]) == ("child", "map")
    edges = {(edge["source"], edge["target"]) for edge in graph["edges"]}
    assert edges >= {("#1", "reserve"), ("charge-2", "ship"), ("reserve", "reserve.undo")}
    assert all(nodes[source]["parent"] == nodes[target]["parent"] for source, target in edges)

    events = (await api.read("/runs/r/history"))["events"]
    sizes = [len((await api.read("/runs/r/graph", at=event["seq"]))["nodes"]) for event in events]
    assert sizes[0] == 1
    assert sizes[-1] == len(nodes)
    details = {path: await api.read("/runs/r/step", path=path) for path in nodes if path != "#1"}
    assert details["charge"]["inputs"]["with"] == {"card": "bad"}
    assert details["flow"]["error"]["cause"][0]["node"] == "charge-2"
    critical = [link["path"] for link in (await api.read("/runs/r/timeline"))["critical_path"]]
    assert "charge-2" in critical
    assert "flow" not in critical


@pytest.mark.release
@pytest.mark.parametrize(
    ("undo", "path"), [(False, None), (True, None), (False, "quote-2"), (False, "child/quote"), (False, "flow")]
)
async def test_the_preview_of_a_retry_is_true(api, tmp_path, undo, path):
    before = await start(api, "order", card="bad", undo=undo)
    preview = await api.read("/runs/r/retry-preview", **({"path": path} if path else {}))
    (tmp_path / "fixed").touch()
    await api.service.submit(Retry("r", path, force=True))
    await api.engine.wait("r")
    after = {step.path: step for step in walk_steps((await api.service.get("r")).steps)}
    leaves = [step for step in walk_steps(before.steps) if not step.children and not step.path.endswith(".undo")]
    unchanged = {step.path for step in leaves if after.get(step.path) == step}
    kept = {
        step.path for step in leaves if step.path.partition("/")[0] in preview["kept"] or step.path in preview["kept"]
    }
    assert kept == unchanged
    assert ("charge" in kept) == (not undo and path in (None, "child/quote"))  # the flow has handled its failure
    assert {"flow", "charge-2", "ship"} <= set(preview["rerun"])
    assert any("ship may run only once" in warning for warning in preview["warnings"])
    earlier = await api.read("/runs/r/graph", at=(await api.read("/runs/r"))["last_event"])
    assert kept - {"dag/quote[0]", "dag/quote[1]"} <= {node["path"] for node in earlier["nodes"]}


@pytest.mark.release
async def test_items_of_a_map_have_their_own_calls(api):
    view = await start(api, "outer")
    assert view.waiting == "either[1]/work: approval: Go?"
    summaries = [(await api.read("/runs/r/step", path=f"either[{i}]/work"))["summary"] for i in range(2)]
    assert summaries[0] == "true"
    assert "approval" in summaries[1]


async def test_long_runs_are_abbreviated_and_share_templates(api, monkeypatch):
    monkeypatch.setattr("graft.service.queries.run_views.WIDE_MAP", 5)
    monkeypatch.setattr("graft.service.queries.inspection.inspector.MAX_CALLS", 5)
    view = await start(api, "many", count=20)
    assert (len(view.steps), len(view.templates)) == (22, 2)
    brief = await api.service.get("r", brief=True)
    assert (len(brief.steps), brief.left_out, brief.counts) == (6, 16, view.counts)
    around = await api.service.get("r", around="quote-2", brief=True)
    assert [step.path for step in around.steps[:2]] == ["flow", "quote-2"]
    outline = await api.service.inspect(OutlineQuery("r"))
    assert (outline.view.steps, outline.is_truncated, outline.view.counts) == (brief.steps, True, view.counts)
    assert (await api.read("/runs/r/step", path="quote-2"))["output"] == 1
    assert (await api.read("/runs/r/assessment"))["remaining_ms"] is None


async def test_spans_are_named_after_nodes_and_omit_activations(api):
    await start(api, "order")
    host = api.engine.host
    spans = [
        span for batch in run_spans(host.view, host.values, host.view.run_by_id("r"), 1, 1 << 60) for span in batch
    ]
    names = {(span.attributes.get("graft.step"), span.name) for span in spans}
    assert {("quote-2", "quote"), ("quote-2", "attempt"), ("flow", "flow")} <= names
    assert ("flow", "attempt") not in names
    assert {span.attributes["graft.step"] for span in spans if span.error} == {"charge"}


@pytest.mark.release
async def test_metrics_count_the_attempts_and_errors_of_calls(api):
    registry = Registry()
    api.engine.host.observers.append(metrics.FlowMetrics(api.engine.host, registry, max_flows=1))
    view = await start(api, "order", card="bad")
    tasks = [step for step in walk_steps(view.steps) if step.attempt and step.node != "flow"]
    assert sum(count for key, count in registry.buckets.items() if key[0] is metrics.ATTEMPT_SECONDS) == len(tasks)
    assert registry.totals[metrics.ERRORS] == {("default", "order", "python.ValueError"): 2}


@pytest.mark.release
async def test_a_client_gets_the_same_view_and_preview(api):
    view = await start(api, "order", card="bad")
    async with open_services(api.engine) as address, Client(address) as client:
        assert await client.get("r") == view
        effect = await client.inspect(RetryQuery("r", "child/quote"))
        assert effect == await api.service.inspect(RetryQuery("r", "child/quote"))
        assert effect.reopened == ("child",)
        with pytest.raises(UnknownRun):
            await client.inspect(RetryQuery("r", "nothing"))


@pytest.mark.release
async def test_templates_that_differ_slightly_are_small_on_the_wire(api):
    view = await start(api, "either", kind="shell")
    plan, node = view.templates[0].plan, view.templates[0].plan.root.nodes[0]
    blocks = (evolve(plan.root, nodes=(evolve(node, doc=f"echo {number}"),)) for number in range(1000))
    view = evolve(
        view, templates=tuple(Template(key, evolve(plan, blocks=(block,))) for key, block in enumerate(blocks))
    )
    assert pack(view).ByteSize() < 30 * 1000
    assert unpack(RunView, pack(view)) == view


def test_edges_into_an_earlier_nursery_are_dropped_to_avoid_cycles():
    def call(path, nurseries=(), after=()):
        return StepView(path, path, "python", "succeeded", call=CallView(1, "", nurseries, after))

    inside = ("f.py:1#1",)
    top = nest("", [call("a", inside), call("b", after=("a",)), call("c", inside, after=("a", "b"))])
    assert list(top.edges) == [("#1", "b")]
    assert list(top.members[0].edges) == [("a", "c")]
