"""An in-memory member that handles one untrusted request.

It has a schedule, and runs in each state that an operator can act on. Its worker executes nothing, so a generated plan
cannot affect the machine.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from contextlib import aclosing, suppress
from functools import cache
from typing import Any, Final

import trio
import trio.testing

from graft.api.operations import OPERATIONS
from graft.api.starts import Start
from graft.engine.commands import CLUSTER_VERSION, PauseQueue, RegisterRelease
from graft.engine.driver.environment import Capacity, MemberEnvironment
from graft.engine.driver.host import Host
from graft.errors import GraftError
from graft.ids import LOCAL_MEMBER, StepKey
from graft.plan import ErrorRecord, encode
from graft.plan.apps import app_base, slot_kind
from graft.plan.deployment import encode_schedule, encode_trigger
from graft.raft.driver.bootstrap import Founding
from graft.raft.driver.syncer import Syncer
from graft.service.grpc_adapter import workflow_handlers
from graft.service.local import LocalService
from graft.service.runs import Runs
from graft.sim.patches import patched
from graft.sim.rng import SplitMix
from graft.storage.blobs.memory import MemoryBlobs
from graft.storage.memory import MemoryStore
from graft.transport.calls import anonymous_caller
from graft.transport.methods import METHODS
from graft.transport.proto import graft_pb2 as pb
from graft.worker.assignment import Assignment, Outcome
from graft_dsl import Compiled, compile_text

REQUEST_METHODS: Final = {
    method.name: method
    for method in METHODS.values()
    if method.service == "Workflows" and not method.client_streaming
    if method.name != "IdentifyFiles"  # It is not part of the service, and reads this machine's files.
}
CALLER: Final = anonymous_caller("fuzzer", "ann")
TIMEOUT_SECONDS: Final = 2.0  # of virtual time
EPOCH_MS: Final = 1_800_000_000_000

FLOW: Final = """
graft = 1
name = "f"
[params]
n = { type = "int", default = 2, min = 0, max = 9 }
broken = { type = "bool", default = false }
[[schedules]]
name = "nightly"
cron = "0 3 * * *"
params = { n = 1 }
[[triggers]]
flow = "upstream"
[nodes.each]
value = "${ item }"
for_each = "${ range(params.n) }"
[nodes.work]
run = "true"
[nodes.doubt]
run = "true"
effect = "once"
returns = "int"
output = "json"
[nodes.ask]
wait = "approval"
[nodes.hear]
wait = "signal"
signal = "go"
[nodes.break]
fail = "no"
when = "${ params.broken }"
"""
NAMES: Final = (
    "live",
    "failed",
    "f",
    "f:nightly",
    "each",
    "each[1]",
    "work",
    "doubt",
    "ask",
    "hear",
    "break",
    *OPERATIONS,
)
"""Names that exist on the member, for use in mutated requests."""


@cache
def _compiled() -> Compiled:
    return compile_text(FLOW)


def _deploy_request() -> pb.DeployRequest:
    flow = _compiled()
    schedules, triggers = map(encode_schedule, flow.schedules), map(encode_trigger, flow.triggers)
    return pb.DeployRequest(plan=encode(flow.plan), base="/", schedules=schedules, triggers=triggers)


def valid_requests() -> Iterator[tuple[str, Any]]:
    """Yield (method name, request) pairs that the member accepts."""
    plan, schedules = encode(_compiled().plan), list(map(encode_schedule, _compiled().schedules))
    yield "Start", pb.StartRequest(plan=plan, params=b'{"n":3}', run_id="new", base="/")
    yield "Start", pb.StartRequest(plan=plan, base="/", given={"doubt": b"1"}, excluded=["work"], retention={"keep": 1})
    yield "Start", pb.StartRequest(plan=plan, base="/", schedule="f:nightly", moment=EPOCH_MS + 1)
    yield "SetSchedules", pb.SetSchedulesRequest(plan=plan, base="/", schedules=schedules)
    rule = b'{"name":"f:7","cron":"@daily"}'
    yield "PutSchedule", pb.PutScheduleRequest(schedule="f:7", rule=rule, app_base=app_base("shop", "v1"))
    yield "PauseSchedule", pb.PauseScheduleRequest(schedule="f:nightly", reason="why")
    yield "PauseQueue", pb.PauseQueueRequest(queue="mail", reason="why")
    yield "ResumeQueue", pb.ResumeQueueRequest(queue="mail", app="shop")
    yield "TriggerSchedule", pb.TriggerScheduleRequest(schedule="f:nightly", run_id="new")
    yield "BackfillSchedule", pb.BackfillRequest(schedule="f:nightly", parallel=2)
    yield "SaveReceipt", pb.ReceiptRequest(key="k", receipt={"fingerprint": "f", "request_id": "1"})
    yield "DeployFlow", _deploy_request()
    yield "Deployment", pb.DeploymentRequest(name="f", version=1)
    yield "ActivateVersion", pb.ActivateVersionRequest(name="f", version=1, reason="why")
    yield "ChooseRelease", pb.ChooseReleaseRequest(name="shop", version="v2", reason="why")
    yield "RampRelease", pb.RampReleaseRequest(name="shop", version="v2", percent=10)
    yield "RemoveDeployment", pb.RemoveDeploymentRequest(name="f")
    yield "CreateToken", pb.CreateTokenRequest(id="0" * 32, name="ci", roles=["author"], lifetime_seconds=60)
    yield "Audit", pb.AuditRequest(chain="changes", start=1)
    yield "CheckRun", pb.CheckRunRequest(run_id="live", plan=plan, base="/")
    yield "OutlineReplay", pb.OutlineReplayRequest(run_id="live")
    yield "FinalFiles", pb.ArtifactsRequest(run_id="live")
    yield "ReadFinalFile", pb.FinalFileRequest(run_id="live", sha256="0" * 64)
    yield "ReadTrial", pb.TrialRequest(run_id="live", scope=1, start=1)
    yield "Apps", pb.AppsRequest()
    yield "Workers", pb.WorkersRequest()
    yield "Quota", pb.QuotaRequest()
    yield "RevokeTokens", pb.RevokeTokensRequest(ids=["0" * 32])
    yield "ResumeTokens", pb.ResumeTokensRequest(ids=["0" * 32])
    yield "Inspect", pb.InspectRequest(outline={"run_id": "live", "path": "each"})
    yield "Inspect", pb.InspectRequest(items={"run_id": "live", "path": "each", "limit": 10})
    yield "Inspect", pb.InspectRequest(requests={"run_id": "live", "limit": 10})
    yield "Inspect", pb.InspectRequest(started={"run_id": "live", "limit": 10})
    yield "Inspect", pb.InspectRequest(events={"run_id": "failed", "limit": 10})
    yield "SliceLogs", pb.LogSliceRequest(query={"run_id": "failed", "limit": 10, "max_files": 10})
    yield "RemoveSchedules", pb.RemoveSchedulesRequest(schedules=["f:nightly"])
    yield "Remove", pb.RemoveRequest(run_ids=["failed"], reason="why")
    yield "Uncache", pb.UncacheRequest(node="work")
    yield "Act", pb.ActRequest(act="retry", run_id="failed", path="break")
    yield "Act", pb.ActRequest(act="upgrade", run_id="failed", plan=plan.replace(b'"no"', b'"never"'), base="/")
    yield "Act", pb.ActRequest(act="resolve", run_id="live", path="doubt", answer="did", result="1")
    yield "Act", pb.ActRequest(act="approve", run_id="live", path="ask", id="1")
    yield "Act", pb.ActRequest(act="reject", run_id="live", path="ask", reason="why", id="1")
    yield "Act", pb.ActRequest(act="signal", run_id="live", name="go", data=b'{"a":[1]}', id="1")
    yield "Act", pb.ActRequest(act="cancel", run_id="live", path="work")
    yield "Act", pb.ActRequest(act="pause", run_id="live")
    yield "Act", pb.ActRequest(act="resume", run_id="live")
    yield "List", pb.ListRequest(where=b'["compare",["var","status"],[["==",["const","failed"]]]]', search="no")
    yield "ResolveAlias", pb.AliasRequest(alias="cart", answer_id="1")
    yield "WaitMany", pb.WaitManyRequest(run_ids=["failed", "live"], log_run_ids=["live"])
    yield "Step", pb.StepRequest(run_id="live", path="each[1]")
    yield "Get", pb.GetRequest(run_id="live", around="each[1]")
    for name in ("Summary", "Progress", "Events", "Watch", "Logs", "Artifacts", "Published", "ReadStream"):
        yield name, REQUEST_METHODS[name].request(run_id="failed")
    for name in ("Queues", "NamedQueues", "Resources", "Inbox", "Cached", "Schedules", "Deployments", "Tokens"):
        yield name, REQUEST_METHODS[name].request()


def send(method: str, request: Any) -> None:
    """Send a request to a fresh member. GraftError means it was rejected; any other exception is a bug."""
    # Avoid threads, because virtual time would advance while they run.
    with patched([(Syncer, "is_fast", True), (trio.to_thread, "run_sync", _run_inline)]):
        rejection = trio.run(_send, method, request, clock=trio.testing.MockClock(autojump_threshold=0))
    if rejection is not None:
        raise rejection


async def _run_inline(function: Callable[..., Any], *arguments: Any, **_options: Any) -> Any:
    await trio.lowlevel.checkpoint()
    return function(*arguments)


async def _send(method: str, request: Any) -> GraftError | None:
    founding, clock = Founding(LOCAL_MEMBER, version=CLUSTER_VERSION), _VirtualClock()
    environment = MemberEnvironment(
        founding, MemoryStore(), clock, SplitMix(0), blobs=MemoryBlobs(lambda: clock.wall() / 1000)
    )
    host, rejection = Host(environment, Capacity((("*", 64),), version=CLUSTER_VERSION), strict=True), None
    async with trio.open_nursery() as nursery:
        await nursery.start(host.driver.run)
        await host.serve_standalone(_IdleWorker())
        nursery.start_soon(host.lead)
        runs = Runs(host)
        await _start_runs(runs)
        if method == "Act" and request.act == "resume":
            await runs.pause("live")
        if method in ("NamedQueues", "PauseQueue", "ResumeQueue"):
            await host.submitter.request(PauseQueue("shop", "mail", paused=True, **host.stamp()))
        if method in ("ChooseRelease", "RampRelease"):
            for release in ("v1", "v2"):
                await host.submitter.request(RegisterRelease("shop", release, (), is_candidate=True, **host.stamp()))
            host.orchestrator.app_slots = ((slot_kind("shop", "v2", is_function=False), 1),)
            await host.submitter.request(host.registration())
        if method == "ResolveAlias":
            await runs.start_run(Start(_compiled().plan, {"n": 2, "broken": False}, "/", "aliased", alias="cart"))
        handlers = workflow_handlers(LocalService(runs))
        if method in ("Deployment", "Deployments", "ActivateVersion", "RemoveDeployment"):
            await handlers["DeployFlow"](_deploy_request(), CALLER)
        try:
            await _read_response(handlers[method](request, CALLER))
        except GraftError as error:
            rejection = error
        await trio.testing.wait_all_tasks_blocked()
        await _check_readable(handlers)
        nursery.cancel_scope.cancel()
    return rejection


async def _start_runs(runs: Runs) -> None:
    flow = _compiled()
    await runs.schedule_operations.declare(flow.plan, flow.schedules, base="/", retention=None)
    for run_id, broken in (("live", False), ("failed", True)):
        await runs.start_run(Start(flow.plan, {"n": 2, "broken": broken}, "/", run_id))
    await trio.testing.wait_all_tasks_blocked()


async def _read_response(response: Any) -> None:
    """Consume a response. A stream may follow a run indefinitely, but a unary call must finish."""
    if not inspect.isasyncgen(response):
        with trio.fail_after(TIMEOUT_SECONDS):
            await response
        return
    with trio.move_on_after(TIMEOUT_SECONDS):
        async with aclosing(response):
            async for _ in response:
                pass


async def _check_readable(handlers: Any) -> None:
    """Check that the request left the member's state readable."""
    await handlers["Schedules"](pb.SchedulesRequest(), CALLER)
    await handlers["Deployments"](pb.DeploymentsRequest(), CALLER)
    await handlers["Inbox"](pb.InboxRequest(), CALLER)
    for run in (await handlers["List"](pb.ListRequest(), CALLER)).runs:
        await handlers["Get"](pb.GetRequest(run_id=run.run_id), CALLER)
        await handlers["Events"](pb.EventsRequest(run_id=run.run_id), CALLER)


class _VirtualClock:
    def monotonic(self) -> float:
        return trio.current_time()

    boottime = monotonic

    def wall(self) -> int:
        return EPOCH_MS + round(trio.current_time() * 1000)


class _IdleWorker:
    """A worker whose attempts run until cancelled. At-most-once attempts are lost, making their steps uncertain."""

    def __init__(self) -> None:
        self._cancel: dict[tuple[StepKey, int], Callable[[], None]] = {}

    def start(self, assignment: Assignment, settle: Callable[[Assignment, Outcome], None]) -> None:
        later = trio.lowlevel.current_trio_token().run_sync_soon
        if assignment.node.effect == "once":
            later(settle, assignment, Outcome("lost", error=ErrorRecord("lost", "gone", "", assignment.path, 1)))
        else:
            self._cancel[assignment.key, assignment.token] = lambda: later(settle, assignment, Outcome("cancelled"))

    def cancel(self, key: StepKey, token: int) -> None:
        with suppress(KeyError):
            self._cancel.pop((key, token))()

    def limit_slots(self, count: int | None) -> None:
        pass

    def progress(self, run_no: int) -> tuple[()]:
        return ()
