"""The contract of the service protocol. Writes run locally and over gRPC; reads also run against the data directory."""

from contextlib import asynccontextmanager

import msgspec
import pytest
import trio
from attrs import evolve

from graft.api import operations
from graft.api.access import Receipt
from graft.api.deployed_flows import package_flow
from graft.api.inspection import AssessmentQuery, EventQuery, ItemQuery, LogQuery, OutlineQuery, SampleQuery
from graft.api.run_query import RunQuery
from graft.api.starts import Message
from graft.client import Client, Start
from graft.engine.commands import AppendAudit
from graft.errors import AbsentValue, InvalidParams, RunConflict, UnknownFlow, UnknownRun, UsageError
from graft.member.embedded.socket import open_socket
from graft.platform.system import user_name
from graft.service.local import LocalService
from graft.service.queries.history import open_history
from graft.storage.blobs import BlobDirectory
from graft.storage.owner_socket import short_path
from graft.use_cases.connections.stored_runs import StoredRuns
from graft.use_cases.flows.loading import compile_flow
from graft_dsl import compile_text
from tests.support.servers import open_engine
from tests.support.waiting import until

REPORT = """
[resources]
db = 2
[params]
n = { type = "int", default = 2 }
[nodes.write]
run = "echo hello | tee report.txt"
artifacts = ["report.txt"]
[nodes.lookup]
run = "true"
cache = "1d"
[nodes.each]
for_each = "${ range(params.n) }"
value = "${ item }"
"""
APPROVAL = "[nodes.a]\nwait = 'approval'\n"
COLLECTOR = """
[params]
n = { type = "int", default = 0 }
key = { type = "string", secret = true }
[nodes.a]
wait = "signal"
signal = "go"
"""
FAILING = "[nodes.a]\nrun = 'test -e fixed'\n"
SCHEDULED = "[[schedules]]\nevery = '1d'\n[nodes.a]\nvalue = 1\n"


class Harness:
    """An engine, and the implementation under test in front of it."""

    def __init__(self, kind, directory):
        self.kind, self._stopping, self._stopped = kind, trio.Event(), trio.Event()
        self.data, self.base = directory / "data", directory / "flows"
        self.base.mkdir()

    async def serve(self, task_status):
        async with open_engine(self.data.parent) as self.engine, open_socket(self.engine, self.data):
            with short_path(self.data) as path:
                async with Client(f"unix:{path}", patience_seconds=60, call_seconds=60) as client:
                    self.service = client if self.kind == "remote" else LocalService(self.engine, user=user_name())
                    task_status.started()
                    await self._stopping.wait()
        self._stopped.set()

    async def stop(self):
        self._stopping.set()
        await self._stopped.wait()

    def compile(self, text):
        return compile_text(f"graft = 1\nname = 'f'\n{text}", filename="f.toml", base=self.base)

    async def run(self, text, run_id="r"):
        """Start a run, and wait until it finishes or needs user input."""
        assert await self.service.start_run(Start(self.compile(text).plan, base=self.base, run_id=run_id)) == run_id
        return await self.engine.wait(run_id)

    async def finish(self, run_id="r"):
        await self.engine.wait_end(run_id)
        return self.engine.status(run_id)

    @asynccontextmanager
    async def reader(self):
        if self.kind != "stored":
            yield self.service
            return
        await self.stop()  # a process can open an LMDB store only once
        with open_history(self.data) as history:
            yield StoredRuns(str(self.data), history)


@pytest.fixture(params=["local", "remote"])
async def harness(request, tmp_path, nursery, monkeypatch):
    monkeypatch.setattr("graft.service.runs.POLL_SECONDS", 0.01)  # until `wait` notices that a run needs user input
    harness = Harness(request.param, tmp_path)
    await nursery.start(harness.serve)
    yield harness
    await harness.stop()


every_reader = pytest.mark.parametrize("harness", ["local", "remote", "stored"], indirect=True)


async def collect(items):
    return [item async for item in items]


def ids(runs):
    return [run.run_id for run in runs]


@every_reader
async def test_tokens(harness):
    service = harness.service
    old, new = [await service.create_token("ci", ["author"], 3600) for _ in range(2)]
    assert (new.token.user, new.token.roles, new.token.created_by) == ("token:ci", ("author",), user_name())
    for name, roles, seconds in (("a b", ["author"], 1), ("a", ["member"], 1), ("a", [], 1), ("a", ["author"], 1e9)):
        with pytest.raises(UsageError):
            await service.create_token(name, roles, seconds)
    await service.revoke_tokens([old.token.id, "missing"])
    async with harness.reader() as reader:
        assert list(await reader.tokens()) == [new.token]
    assert not any(new.secret.encode() in file.read_bytes() for file in harness.data.rglob("*") if file.is_file())


@every_reader
async def test_paging(harness):
    for run_id in "abc":
        await harness.run("params.n.default = 7\n[nodes.a]\nvalue = 1\n", run_id)
    async with harness.reader() as reader:
        first = await reader.find_page(RunQuery(), 2)
        second = await reader.find_page(RunQuery(with_params=True), 2, first.below)
    assert (first.params, second.params) == ({}, {"a": {"n": "7"}})
    assert (ids(first.runs), ids(second.runs), second.below) == (["c", "b"], ["a"], None)


TALKING = """\
import graft

@graft.task
def speak(ctx, data):
    ctx.emit(data)

@graft.flow
async def talk():
    for _ in range(2):
        request = await anext(graft.requests("say"))
        await speak(request.data)
        graft.publish(said=request.data)
        await request.reply(request.data)
"""


@every_reader
async def test_state_requests_and_streams(harness):
    service, file = harness.service, harness.base / f"talking_{harness.kind}.py"
    file.write_text(TALKING)
    start = Start(compile_flow(str(file)).plan, base=harness.base, run_id="r", message=Message("say", 0, "a", True))
    for _ in range(2):
        await service.start_run(start)
        assert (await service.reply("r", "a", 30)).result() == 0
    await service.submit(operations.Request("r", "say", {"$graft:typed": None}, "b"))
    if harness.kind == "remote":
        assert await service.request("r", "say", {"$graft:typed": None}, "b") == {"$graft:typed": None}
        assert [item.offset async for item in service.stream("r", 1)] == [2]
        assert (await service.state("r", 2)).is_finished
    assert await harness.finish() == "succeeded"
    with pytest.raises(RunConflict, match="has no request"):
        await service.reply("r", "c")
    async with harness.reader() as reader:
        assert (await reader.reply("r", "a")).result() == 0
        state, page = await reader.published("r", 1, 30), await reader.stream_page("r", 0, 30)
    assert (state.fields, state.version, state.is_finished) == ({"said": {"$graft:typed": None}}, 2, True)
    assert ([item.data for item in page.items], page.is_last) == ([0, {"$graft:typed": None}], True)


@every_reader
async def test_an_alias_names_successive_runs(harness):
    service = harness.service
    plan = harness.compile(COLLECTOR).plan
    start = Start(plan, {"n": 1, "key": "secret"}, harness.base, alias="cart")
    with pytest.raises(UnknownRun, match="no run has the alias `cart`"):
        await service.summary("@cart")
    with pytest.raises(UsageError, match="not a valid alias"):
        await service.start_run(evolve(start, alias="@cart"))

    first = await service.start_run(start)
    assert await service.start_run(start) == first
    assert await service.start_run(evolve(start, params={"key": "secret"})) == first
    for params in ({"n": 2, "key": "secret"}, {"n": 1, "key": "other"}):
        with pytest.raises(RunConflict, match=f"belongs to the unfinished run {first}, which has different params"):
            await service.start_run(evolve(start, params=params, message=Message("go", 0)))
    with pytest.raises(RunConflict, match="which has the flow f"):
        await service.start_run(evolve(start, plan=evolve(plan, name="g")))

    message = evolve(start, message=Message("go", 1, "m1"))
    assert await service.start_run(message) == first
    assert await harness.finish(first) == "succeeded"
    assert await service.start_run(message) == first

    second = await service.start_run(start)
    assert second != first
    assert await service.start_run(message) == first
    await service.submit(operations.Signal("@cart", "go", 1, "m1"))
    assert (await service.summary("@cart")).status == "running"
    await service.submit(operations.Signal("@cart", "go", 2, "m2"))
    assert await harness.finish(second) == "succeeded"
    async with harness.reader() as reader:
        assert await reader.resolve_alias("cart") == second
        assert await reader.resolve_alias("cart", "m1") == first
        assert await reader.output("@cart", "a") == 2
        assert [(run.run_id, run.alias) for run in await reader.list()] == [(second, "cart"), (first, "cart")]


async def test_one_call_returns_the_outputs_of_many_runs(harness):
    for number in (1, 2):
        await harness.run(f"[nodes.a]\nvalue = {number}\n[outputs]\nn = '${{ a.out }}'", f"r{number}")
    outcomes = await harness.service.wait_many(["r1", "r2"], 30)
    assert {outcome.run_id: outcome.outputs for outcome in outcomes} == {"r1": {"n": 1}, "r2": {"n": 2}}


async def test_a_resent_start_with_an_alias_creates_no_second_run(harness):
    plan = harness.compile(COLLECTOR).plan
    start = Start(plan, {"key": "k"}, harness.base, "generated", message=Message("go", 1, "m1"), alias="cart")
    assert await harness.service.start_run(start) == "generated"
    assert await harness.finish("generated") == "succeeded"
    for resent in (start, evolve(start, message=None)):
        assert await harness.service.start_run(resent) == "generated"
    with pytest.raises(RunConflict, match="does not have this alias"):
        await harness.service.start_run(evolve(start, alias="other"))
    assert len(await harness.service.list()) == 1


CLOSING = """\
import graft

@graft.flow
async def closing() -> int:
    item = await graft.signal("item")
    await graft.close_signal("item")
    await graft.signal("finish")
    return item
"""


@pytest.mark.slow
async def test_a_start_waits_for_a_run_that_has_closed_the_signal(harness, monkeypatch):
    monkeypatch.setattr("graft.client.starts.WAIT_SECONDS", 0.01)  # so that the client has to repeat its call
    service, file = harness.service, harness.base / f"closing_{harness.kind}.py"
    file.write_text(CLOSING)
    start = Start(compile_flow(str(file)).plan, base=harness.base, alias="batch", message=Message("item", 1))
    first = await service.start_run(start)
    await until(lambda: "finish" in (harness.engine.summary(first).waiting or ""))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(service.start_run, evolve(start, message=Message("item", 2)))
        with pytest.raises(RunConflict, match="has not finished yet"):
            await service.start_run(evolve(start, wait_seconds=0.05))
        await service.submit(operations.Signal("@batch", "finish"))
    second = await service.resolve_alias("batch")
    await service.submit(operations.Signal(second, "finish"))
    assert await harness.finish(second) == "succeeded"
    assert [(await service.get(run_id)).outputs["result"] for run_id in (first, second)] == [1, 2]


async def test_receipts(harness):
    service, first, second = harness.service, Receipt("f", "1"), Receipt("f", "2", b"done")
    assert [await service.save_receipt("k", receipt) for receipt in (first, second)] == [first, first]
    await service.save_receipt("k", first, release=True)
    assert await service.save_receipt("k", second) == second
    await service.save_receipt("k", second, release=True)
    assert await service.save_receipt("k", first) == second


async def test_backfill(harness):
    service, flow, day = harness.service, harness.compile(SCHEDULED), 86_400_000
    await service.set_schedules(flow.plan, flow.schedules)
    with pytest.raises(UsageError, match="not a past scheduled time"):
        await service.backfill_schedule("f", [day, day + 1])
    assert list(await service.backfill_schedule("f", [day])) == ["f@1970-01-02T00:00:00Z"]
    assert not await service.backfill_schedule("f", [day])
    assert await harness.finish("f@1970-01-02T00:00:00Z") == "succeeded"


async def test_sending_values(harness, tmp_path):
    blob = BlobDirectory(tmp_path / "values").put([b"payload"])
    await harness.service.send_values(tmp_path / "values")
    assert b"".join(BlobDirectory(harness.data / "files").read(blob.sha256)) == b"payload"


# Reads


@every_reader
async def test_inspecting_a_run(harness):
    run = await harness.run(REPORT)
    async with harness.reader() as reader:
        events = tuple(await reader.events("r"))
        outline = await reader.inspect(OutlineQuery("r", with_items=True))
        assert (outline.view, outline.seq) == (run, events[-1].seq)
        assert (await reader.inspect(OutlineQuery("r", at=0))).view.counts == {"pending": 3}
        assert (await reader.inspect(ItemQuery("r", "each"))).steps == run.steps[2].children
        assert (await reader.inspect(EventQuery("r", reverse=True))).events == events[::-1]
        assert (await reader.inspect(AssessmentQuery("r"))).remaining_ms is None
        assert (await reader.inspect(SampleQuery("r"))).events == events
        (logs,) = await reader.log_slices(LogQuery("r"))
        assert [located.line for located in logs.lines] == await collect(reader.logs("r"))
        with pytest.raises(UnknownRun):
            await reader.inspect(OutlineQuery("missing"))


@every_reader
async def test_reading_a_finished_run(harness):
    run = await harness.run(REPORT)
    async with harness.reader() as reader:
        assert await reader.get("r") == run
        assert (await reader.summary("r")).status == "succeeded"
        assert (await reader.step("r", "each[1]")).out == b"1"
        assert await reader.output("r", "each") == [0, 1]
        assert await reader.stored_result("r", "each") == b"[0,1]"
        assert msgspec.json.decode(await reader.stored_result("r")) == run.outputs
        assert (await reader.map_items("r", "each")).total == 2
        assert await reader.map_items("r", "write") is await reader.map_items("r", "missing") is None
        assert not await reader.progress("r")

        events = list(await reader.events("r"))
        assert (events[-1].path, events[-1].what) == ("", "succeeded")
        assert [event async for page in reader.event_pages("r") for event in page] == events
        assert await collect(reader.watch("r", events[0].seq)) == events[1:]
        first, *rest = [event for event in events if event.path == "write"]
        assert list(await reader.events("r", first.seq, step="write")) == rest

        for follow in (False, True):
            assert [line.text async for line in reader.logs("r", follow=follow) if line.stream == "out"] == ["hello"]
        (artifact,) = await reader.artifacts("r")
        assert await collect(reader.file(artifact.sha256)) == [b"hello\n"]
        assert await collect(reader.file(artifact.sha256, 2)) == [b"llo\n"]
        assert [result.node for result in await reader.cached("f")] == ["f/lookup"]
        assert [pool.limit for pool in await reader.resources() if pool.kind == "pool"] == [2]


@every_reader
async def test_listing(harness):
    flow = harness.compile(SCHEDULED)
    await harness.service.set_schedules(flow.plan, flow.schedules, base=harness.base)
    await harness.run(SCHEDULED, "old")
    await harness.run(APPROVAL, "new")
    async with harness.reader() as reader:
        assert ids(await reader.list()) == ["new", "old"]
        assert ids(await reader.list(1, prefix="o")) == ["old"]
        for limit in range(3):
            assert ids(await collect(reader.find(RunQuery(name="f"), limit))) == ["new", "old"][:limit]
        assert ids(await reader.live()) == ids(await reader.inbox()) == ["new"]
        assert [schedule.flow for schedule in await reader.schedules()] == ["f"]
        leader, members = await reader.topology()
        assert [member.id for member in members] == ([leader] if leader else [])
        with pytest.raises(AbsentValue):
            await reader.output("new", "a")


@every_reader
async def test_reading_an_unknown_run(harness):
    async with harness.reader() as reader:
        for read in (reader.get, reader.summary, reader.events, reader.artifacts, reader.progress):
            with pytest.raises(UnknownRun):
                await read("missing")
        for read in (reader.step, reader.output, reader.map_items):
            with pytest.raises(UnknownRun):
                await read("missing", "a")
        for stream in (reader.watch, reader.logs, reader.event_pages):
            with pytest.raises(UnknownRun):
                await collect(stream("missing"))


async def test_capacities(harness):
    (capacity,) = await harness.service.capacities()
    assert capacity.resources["cpu"] > 0


# Writes


async def test_a_start_is_validated_and_idempotent(harness):
    start = Start(harness.compile(REPORT).plan, base=harness.base, run_id="r")
    assert await harness.service.start_run(start) == await harness.service.start_run(evolve(start, params={"n": 2}))
    for change, error in [
        ({"params": {"n": 3}}, RunConflict),
        ({"params": {"n": "three"}}, InvalidParams),
        ({"run_id": "a/b"}, UsageError),
        ({"base": "/\0"}, UsageError),
        ({"excluded": frozenset({"missing"})}, UsageError),
        ({"given": {"missing": 1}}, UsageError),
    ]:
        with pytest.raises(error):
            await harness.service.start_run(evolve(start, **change))
    assert ids(await harness.service.list()) == ["r"]


@pytest.mark.parametrize(
    ("flow", "operation", "status"),
    [
        (APPROVAL, operations.Approve("r", "a"), "succeeded"),
        (APPROVAL, operations.Reject("r", "a"), "failed"),
        (APPROVAL, operations.Cancel("r"), "cancelled"),
        ("[nodes.a]\nwait = 'signal'\nreturns = 'int'\n", operations.Signal("r", "a", 0), "succeeded"),
        (
            f"{FAILING}retry = {{ attempts = 1, then = 'pause' }}\n",
            operations.Resolve("r", "a", "did"),
            "succeeded",
        ),
    ],
    ids=["approve", "reject", "cancel", "signal", "resolve"],
)
async def test_an_operation_finishes_a_waiting_run_and_names_the_user(harness, flow, operation, status):
    with pytest.raises(UnknownRun):
        await harness.service.submit(operation)
    await harness.run(flow)
    await harness.service.submit(operation)
    assert await harness.finish() == status
    assert any(f"by {user_name()}" in event.reason for event in await harness.service.events("r"))


async def test_an_empty_path_does_not_select_the_whole_run(harness):
    await harness.run(APPROVAL)
    with pytest.raises(UnknownRun):
        await harness.service.submit(operations.Cancel("r", ""))


async def test_pausing(harness):
    await harness.run(APPROVAL)
    for operation in (operations.Unpause("r"), operations.Resume("r")):
        with pytest.raises(RunConflict):
            await harness.service.submit(operation)
        await harness.service.submit(operations.Pause("r"))
        assert (await harness.service.summary("r")).paused
        await harness.service.submit(operation)
        assert not (await harness.service.summary("r")).paused


async def test_a_run_that_was_not_restored_has_no_keys_to_choose(harness):
    await harness.run(APPROVAL)
    with pytest.raises(RunConflict, match="no idempotency keys to choose"):
        await harness.service.submit(operations.ChooseKeys("r", "new", force=True))
    with pytest.raises(UsageError, match="expected the keys old or new"):
        await harness.service.submit(operations.ChooseKeys("r", "any"))


async def test_a_dismissal_lasts_until_the_run_is_retried(harness):
    await harness.run(FAILING)
    await harness.service.submit(operations.Dismiss("r", "known"))
    assert (await harness.service.summary("r")).dismissed.endswith(": known")
    await harness.service.submit(operations.Retry("r"))
    assert await harness.finish() == "failed"
    assert not (await harness.service.summary("r")).dismissed


async def test_retry(harness):
    assert (await harness.run(FAILING)).status == "failed"
    (harness.base / "fixed").touch()
    await harness.service.submit(operations.Retry("r"))
    assert await harness.finish() == "succeeded"


async def test_a_run_whose_flow_has_moved_needs_an_upgrade(harness, tmp_path):
    run = await harness.run(FAILING)
    moved = harness.base.rename(tmp_path / "moved")
    (moved / "fixed").touch()
    for operation in (operations.Retry("r"), operations.Resume("r")):
        with pytest.raises(RunConflict, match="no longer exists"):
            await harness.service.submit(operation)
    await harness.service.submit(operations.Upgrade("r", run.plan, str(moved)))
    assert await harness.finish() == "succeeded"


@every_reader
async def test_deployments(harness):
    service = harness.service
    request, contents = package_flow(harness.compile(SCHEDULED))
    assert (await service.send_files(contents)).base == request.base
    changed = evolve(request, schedules=())
    other = evolve(changed, plan=evolve(request.plan, name="g"))
    assert [await service.deploy(version) for version in (request, request, changed, other)] == [1, 1, 2, 1]
    await service.activate_version("f", 1, "back")
    await service.remove_deployment("g")
    async with harness.reader() as reader:
        assert [(flow.name, flow.note) for flow in await reader.deployments()] == [("f", f"by {user_name()}: back")]
        assert [(await reader.deployment("f", number)).content for number in (0, 2)] == [request, changed]
        with pytest.raises(UnknownFlow):
            await reader.deployment("g")


@every_reader
async def test_audit_and_quota(harness):
    await harness.run(APPROVAL)
    quota = await harness.service.quota()
    assert (quota.namespace, quota.active_runs, quota.max_active_runs) == ("default", 1, None)
    await harness.engine.host.propose(AppendAudit("changes", (b"{}",) * 4, 3, "a", 1))
    async with harness.reader() as reader:
        page = await reader.audit_page("changes", 3)
        assert (page.first, page.last, len(page.entries)) == (2, 4, 2)
        assert (await reader.summary("r")).started_by == user_name()
        with pytest.raises(UsageError):
            await reader.audit_page("other")


async def test_removing_runs_and_cached_results(harness):
    await harness.run(REPORT)
    await harness.run(APPROVAL, "waiting")
    assert [await harness.service.uncache("f") for _ in range(2)] == [1, 0]
    with pytest.raises(RunConflict):
        await harness.service.remove(["r", "waiting"])
    assert list(await harness.service.remove(["r", "missing"])) == ["r"]
    assert ids(await harness.service.list()) == ["waiting"]


async def test_schedules(harness):
    service, flow = harness.service, harness.compile(SCHEDULED)
    with pytest.raises(UsageError):
        await service.set_schedules(flow.plan, flow.schedules * 2)
    (name,) = await service.set_schedules(flow.plan, flow.schedules, base=harness.base)
    for undo in (False, True):
        await service.pause_schedule(name, undo=undo)
        assert [not schedule.paused for schedule in await service.schedules()] == [undo]
    assert await harness.finish(await service.trigger_schedule(name)) == "succeeded"
    assert list(await service.remove_schedules([name, "missing"])) == [name]
    with pytest.raises(UsageError):
        await service.trigger_schedule(name)


@every_reader
async def test_replay_checks_and_apps(harness):
    service, file = harness.service, harness.base / f"checked_{harness.kind}.py"
    file.write_text(TALKING)
    plan = compile_flow(str(file)).plan
    await service.start_run(Start(plan, base=harness.base, run_id="plain"))
    await service.start_run(Start(plan, base="app:shop/v1", run_id="r"))
    assert (await service.check_run("plain")).verdict == "replayed"
    with pytest.raises(RunConflict, match="belongs to the app shop"):
        await service.check_run("r")
    async with harness.reader() as reader:
        assert [app.name for app in await reader.apps()] == ["shop"]
        if harness.kind != "stored":  # That reader asks the owner, which it cannot do from an event loop.
            assert not await reader.workers()
        outline = await reader.replay_outline("r")
        assert (outline.flow, outline.scopes) == ("talk", (0,))
        assert (await reader.trial_input("r", 0, 0)).function == outline.functions[0]
        assert (await reader.trial_input("plain", 0, 0, "flow", as_recorded=True)).function.path == "flow"
        for scope, step in ((7, ""), (0, "absent")):
            with pytest.raises(RunConflict):
                await reader.trial_input("r", scope, 0, step)
