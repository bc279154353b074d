"""A longer backlog makes no read more expensive and hides nothing, and a run on disk is read like any other."""

import re
from contextlib import suppress
from functools import partial
from inspect import isasyncgen

import pytest

from graft.api.inspection import LogQuery, OutlineQuery
from graft.api.live_runs import live_among
from graft.api.protocol import RunReader
from graft.api.run_query import RunQuery
from graft.api.starts import Start
from graft.errors import GraftError, UsageError
from graft.member.embedded.socket_server import SingleMember
from graft.member.server.monitoring.flow_metrics import FlowMetrics
from graft.observability.instruments import Registry
from graft.service.anomalies import AnomalyCounter
from graft.service.queries import history
from graft.use_cases.cooperation.related_runs import resume_related
from graft.use_cases.explanations.run_filter import parse_filter
from graft.web.routing import all_routes
from tests.apps.fake_workers import FakeWorkers
from tests.support.operation_counts import assert_bounded, count_operations
from tests.support.waiting import until
from tests.support.web_api import open_api

PAGE = 4
SMALL = 30
ADDED = 120

FLOWS = {
    "signal": "nodes.pay = { wait = 'signal', signal = 'go', returns = 'int' }",
    "approval": "nodes.pay = { wait = 'approval', ask = 'Pay?' }",
    "timer": "nodes.pay = { sleep = '30d' }",
    "key": "concurrency = { limit = 1 }\nnodes.pay = { sleep = '30d' }",
    "slot": "resources.db = 1\nnodes.pay = { run = 'true', uses = { db = 1 } }",
}

# The limits of reads are lowered, so that the small backlog already exceeds them.
LIMITS = (
    "api.live_runs.FEW_RUNS",
    "use_cases.explanations.health.SCANNED_RUNS",
    "engine.driver.state.view.MAX_PAGE",
    "service.maintenance.indexer.MIN_RUNS",
    "service.queries.anomalies.assessor.MAX_SCANNED_RUNS",
    "service.queries.anomalies.assessor.OVERTAKING_RUNS",
    "service.queries.history.CHECKPOINT_INTERVAL",
    "service.queries.unfinished.PAGE_SIZE",
    "service.queries.waits.MAX_KEYS",
    "service.queries.waits.MAX_POSITION",
    "web.routes.apps.MAX_SAMPLED_RUNS",
    "web.routes.overview.MAX_LIVE_RUNS",
    "web.routes.overview.SCANNED_RUNS",
    "engine.backlog.policy.WINDOW",
)

RUN = f"r{SMALL // 2}"  # The oldest and the newest runs may stay in memory.
ARGUMENTS = {
    **dict.fromkeys(["inbox", "resources", "queues", "named_queues", "tokens", "schedules", "deployments"], ()),
    **dict.fromkeys(["apps", "workers", "cached", "topology"], ()),
    **dict.fromkeys(["summary", "get", "stored_result", "progress", "published", "stream_page", "events"], (RUN,)),
    **dict.fromkeys(["event_pages", "watch", "logs", "artifacts", "replay_outline", "resolve_alias"], (RUN,)),
    **dict.fromkeys(["step", "output", "map_items", "reply"], (RUN, "pay")),
    "list": (PAGE,),
    "find": (RunQuery(live=True), PAGE),
    "find_page": (RunQuery(name="rare"), PAGE),
    "inspect": (OutlineQuery(RUN),),
    "log_slices": (LogQuery(RUN),),
    "file": ("0" * 64,),
    "audit_page": ("changes",),
    "deployment": ("order",),
    "trial_input": (RUN, 0, 0),
    "final_files": (RUN,),
    "read_final_file": (RUN, "0" * 64),
}


@pytest.fixture
async def backlog(tmp_path, monkeypatch):
    for name in LIMITS:
        monkeypatch.setattr(f"graft.{name}", PAGE)
    monkeypatch.setattr("graft.service.maintenance.indexer.POLL_SECONDS", 0.05)
    monkeypatch.setattr(history.RunReader.inbox, "__defaults__", (0, None, PAGE))
    async with open_api(tmp_path) as api:
        yield Backlog(api)


class Backlog:
    """The runs of the flow `order`, which all wait for the same thing."""

    def __init__(self, api):
        self.api = api
        self.host = api.engine.host
        self.workers = FakeWorkers(api.engine, self.host)
        self.size = 0

    async def define(self, kind, *, is_app=True):
        self.plan = self.api.compile(FLOWS[kind], "order").plan
        self.base = "app:shop/A" if is_app else self.api.base
        self.is_shelved = is_app and kind != "approval"
        if is_app:
            await self.workers.connect("A", self.plan)
            await self.workers.leave("A")

    async def grow(self, count):
        """Add runs, and wait until they are shelved, stored and indexed."""
        for _ in range(count):
            await self.add_one()
        state = self.host.engine.state
        # A run stays touched until its shelving is applied, and reading it costs less before that.
        await until(lambda: not self.is_shelved or (len(state.runs) < SMALL // 2 and not state.shelf.touched))
        await until(self.is_settled)

    async def add_one(self):
        self.size += 1
        await self.api.service.start_run(Start(self.plan, {}, self.base, f"r{self.size - 1}"))

    def is_settled(self):
        indexer = self.api.engine.candidates
        stored = self.host.environment.store.bounds()
        is_indexed = indexer.is_complete and indexer._covered.applied == stored.applied == stored.last
        # The overlay answers reads, at another cost, until the driver has seen the commit.
        return is_indexed and not self.host.driver.overlay.bytes

    async def find(self, where):
        return [run.run_id async for run in self.api.service.find(RunQuery(where=parse_filter(where), live=True))]


async def call(method, *arguments):
    """Call a read, of whose stream only the first item counts. Some do not apply to this run."""
    with suppress(GraftError):
        result = method(*arguments)
        if isasyncgen(result):
            await anext(result, None)
            await result.aclose()
        elif hasattr(result, "__await__"):
            await result


async def get(api, route):
    values = {"run_id": RUN, "name": "shop" if route.path.startswith("/apps") else "order", "sha256": "0" * 64}
    known = {"limit": PAGE, "path": "pay", "id": "x", "name": "order"}
    accepted = route.handler.__annotations__.keys() - set(re.findall(r"{(\w+)}", route.path))
    response = await api.get(
        route.path.format(**values), params={name: known[name] for name in accepted & known.keys()}
    )
    assert response.status_code != 500, response.text


def all_reads(backlog):
    api = backlog.api
    service = api.service
    reads = {name: partial(call, getattr(service, name), *arguments) for name, arguments in ARGUMENTS.items()}
    for route in all_routes():
        # The streams never end, and repeat the other reads. The specification is static.
        if route.method == "GET" and route.media_type != "text/event-stream" and route.path != "/openapi.json":
            reads[route.path] = partial(get, api, route)
    for query in ("status=paused", "status=failed", "status=queued", "parked=true", "where=failing", "name=rare"):
        reads[query] = partial(api.read, f"/runs?limit={PAGE}&{query}")
    return reads | {
        "the inbox of a run": partial(service.inbox, RUN),
        "the position of a step": partial(service.get, RUN, around="pay"),
        "the poll of many results": partial(live_among, service, {"r0", RUN}),
        "wait_many": partial(service.wait_many, [RUN]),
        "resuming": partial(resume_related, service, RUN, print),
        "status": SingleMember(api.engine).status,
        "a scrape": partial(call, FlowMetrics(backlog.host, Registry(), 10).sample),
        "anomalies": partial(call, AnomalyCounter(backlog.host, api.engine, print)._due_runs),
    }


async def measure(reads):
    costs = {}
    for name, read in reads.items():
        # The first call may catch up with the starts.
        await read()
        with count_operations() as first:
            await read()
        with count_operations() as second:
            await read()
        # The lower counts leave out a periodic task of the member that ran during one of the calls.
        costs[name] = first & second
    return costs


def test_every_read_is_measured():
    """Only `live` is not, since it asks for all unfinished runs."""
    assert {name for name in vars(RunReader) if not name.startswith("_")} == {*ARGUMENTS, "live"}


@pytest.mark.parametrize(
    ("kind", "is_app"),
    [
        pytest.param(kind, is_app, marks=() if kind == ("slot" if is_app else "signal") else pytest.mark.release)
        for kind in FLOWS
        for is_app in (True, False)
    ],
)
async def test_no_read_costs_more_with_a_longer_backlog(backlog, kind, is_app):
    await backlog.define(kind, is_app=is_app)
    await backlog.api.run(FLOWS["approval"], "old", name="rare")
    reads = all_reads(backlog)
    await backlog.grow(SMALL)
    small = await measure(reads)
    await backlog.grow(ADDED)
    large = await measure(reads)
    for name in reads:
        assert_bounded(small[name], large[name], ADDED, name)


async def test_a_backlog_is_counted_whole_and_hides_nothing(backlog):
    api = backlog.api
    await backlog.define("slot")
    await backlog.grow(SMALL)
    await api.run(FLOWS["approval"], "asks", name="rare")
    await api.engine.pause(RUN)
    await backlog.grow(SMALL)

    assert {item.kind for item in await api.service.inbox()} == {"approval", "paused", "no_worker"}
    assert [item.kind for item in await api.service.inbox("asks")] == ["approval"]
    assert await backlog.find("paused != ''") == [RUN]
    assert len(await backlog.find("queued")) == backlog.size - 1
    assert len(await api.service.live()) == backlog.size + 1
    (app,) = await api.service.apps()
    assert [release.live_runs for release in app.releases] == [backlog.size]

    await api.engine.cancel(RUN)
    await api.engine.wait_end(RUN)
    overview = await api.read("/overview")
    assert [item["run_id"] for item in overview["needs_input"]] == ["asks"]
    (unserved,) = overview["no_worker"]
    (work,) = (await api.read("/apps/shop/stranded-work"))["items"]
    assert unserved["runs"] == work["runs"] == backlog.size - 1
    (step,) = (await api.service.get(f"r{backlog.size - 1}")).steps
    assert "no worker" in step.reason


@pytest.mark.parametrize("kind", ["signal", "timer", "key", "slot"])
async def test_narrowed_searches_match_a_scan(backlog, kind, tmp_path):
    await backlog.define(kind)
    await backlog.grow(SMALL)
    runs = await backlog.api.service.list()
    for status in ("queued", "running", "waiting", "paused"):
        assert await backlog.find(f"status == '{status}'") == [
            run.run_id for run in runs if run.filter_status == status
        ]
    assert [run async for run in backlog.api.service.find(RunQuery(name="order"))] == runs
    assert {run.run_id for run in await live_among(backlog.api.service, {"r0", RUN, "none"})} == {"r0", RUN}
    (app,) = await backlog.api.service.apps()
    assert [(release.release, release.live_runs) for release in app.releases] == [("A", SMALL)]
    with history.history_of(tmp_path / "data", backlog.host.environment.store, None) as stored:
        assert stored.live_runs() == runs
        assert stored.app_views() == [app]
        assert stored.run_view(RUN) == backlog.api.engine.run_view(RUN)


async def test_a_signal_wait_on_disk_is_explained_and_validated(backlog):
    engine = backlog.api.engine
    await backlog.define("signal")
    await backlog.grow(SMALL)
    assert backlog.host.view.run_by_id(RUN).shelved
    assert "go" in (await engine.wait(RUN)).waiting
    engine.address_of = lambda run_id, path: f"{run_id}/{path}"
    assert [item.address for item in engine.inbox(run_id=RUN)] == [f"{RUN}/pay"]
    assert len(engine.inbox(limit=None)) == SMALL
    with pytest.raises(UsageError):
        await engine.signal(RUN, "go", "not a number")
    await engine.signal(RUN, "go", 7)
    assert (await engine.wait(RUN)).status == "succeeded"


async def test_a_key_counts_its_waiters_on_disk(backlog):
    await backlog.define("key")
    await backlog.grow(SMALL)
    (key,) = await backlog.api.service.resources()
    assert (key.used, key.waiting, key.holders) == (1, SMALL - 1, ("r0",))
    assert "held by run r0" in (await backlog.api.service.get(RUN)).reason
