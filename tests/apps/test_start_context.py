"""The context of a start reaches the tasks of its run, and of the runs that it starts."""

import json
import subprocess
import sys
from contextlib import closing
from contextvars import ContextVar

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import graft
from graft.client import Start
from graft.errors import UsageError
from graft.sdk.start_context import capture_context
from tests.apps.attached import open_standalone, open_workers, result_of
from tests.apps.harness import Project
from tests.support.forking import forked
from tests.support.waiting import until

exporter = InMemorySpanExporter()
provider = TracerProvider(shutdown_on_exit=False)
provider.add_span_processor(SimpleSpanProcessor(exporter))
tracer = provider.get_tracer("shop")

entries = ContextVar("entries", default=None)
app = graft.App("shop")
app.on_start(lambda: entries.get())


@app.around_step
def traced(ctx):
    return tracer.start_as_current_span(ctx.step, attributes={"user": ctx.start_context.get("user", "")})


@graft.task
async def read(ctx) -> dict:
    return ctx.start_context


@app.flow
async def child() -> dict:
    return await read()


@graft.task(retry=graft.Retry(2, initial="1ms"))
def start_child(ctx) -> None:
    if ctx.attempt == 1:
        raise OSError("try again")
    graft.start(child).result()


@app.flow
async def parent() -> None:
    await graft.arun(child)
    await start_child()


def with_entries(value, function, *args, **kwargs):
    token = entries.set(value)
    try:
        return function(*args, **kwargs)
    finally:
        entries.reset(token)


@pytest.mark.slow
def test_retries_and_started_runs_continue_the_trace_and_no_other_run_does():
    exporter.clear()
    with app.testing():
        with tracer.start_as_current_span("request"):
            with_entries({"user": "ada"}, graft.run, parent)
        assert graft.run(child) == {}
        from_flow, failed, from_task, retried, request, unrelated = exporter.get_finished_spans()

        # A repeated start is no conflict, and changes nothing.
        for user in ("ada", "bob"):
            assert with_entries({"user": user}, graft.run, child, id="same") == {"user": "ada"}
        assert with_entries({"user": "eve"}, graft.run, child, alias="named") == {"user": "eve"}

    for span, caller in (from_flow, request), (failed, request), (retried, request), (from_task, retried):
        assert span.context.trace_id == request.context.trace_id
        assert span.parent.span_id == caller.context.span_id
        assert span.attributes["user"] == "ada"
    assert unrelated.parent is None


@pytest.mark.release
async def test_a_run_keeps_its_context_on_disk_and_through_a_restart(tmp_path):
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await (await workers.start(member.connect())).leave(1)
        flow = (await member.client.deployment("child")).content
        starts = (Start(flow.plan, {}, flow.base, f"r{number}", context={"n": str(number)}) for number in range(400))
        assert not [started async for started in member.client.start_many(starts) if started.error]
        find = member.engine.host.view.run_by_id
        shelved = await until(lambda: [number for number in range(400) if find(f"r{number}").shelved])
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect())
        assert await result_of(member.client, f"r{shelved[0]}") == {"n": str(shelved[0])}


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({"user": 7}, "entry 'user' has the type int"),
        ({7: "user"}, "entry 7 has the type int"),
        ({"user": "\udc80"}, "not valid Unicode"),
        ({"user": "é" * 1024}, "has 2052 bytes, but the limit is 2048"),
        ("ada", "must return a dict or None, not str"),
    ],
)
def test_an_invalid_context_is_refused(value, message):
    with pytest.raises(UsageError, match=message):
        with_entries(value, capture_context, child)


def test_an_oversized_trace_header_does_not_prevent_a_start():
    assert "tracestate" not in with_entries({"tracestate": "x" * 5000}, capture_context, child)


@pytest.mark.parametrize("hook", [None, lambda context: {}, child.function])
def test_on_start_refuses_what_it_cannot_call(hook):
    with pytest.raises(UsageError, match="without arguments"):
        graft.App("shop").on_start(hook)


# Sentry patches its process, so this runs in others.
TRACED = """
import json, sys
import graft, sentry_sdk
from opentelemetry.sdk.trace import TracerProvider

traces = []

class Memory(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            traces.append(event["contexts"]["trace"]["trace_id"])

sentry_sdk.init("http://key@127.0.0.1/1", transport=Memory, traces_sample_rate=1, auto_enabling_integrations=False)
tracer = TracerProvider().get_tracer("shop")
app = graft.App("shop", release="r1")
app.on_start(lambda: {"user": "ada"})

def observe(user):
    sentry_sdk.capture_message("here")
    return [traces[-1], hex(tracer.start_span("work").context.trace_id), user]

@app.task(retry=graft.Retry(2, initial="1ms"))
def work(ctx) -> list:
    if ctx.attempt == 1:
        raise OSError("try again")
    return observe(ctx.start_context["user"])

@app.flow
async def job() -> list:
    return await work()

@app.task
def fail() -> None:
    raise ValueError("declined")

def request(target):
    sentry_sdk.new_trace()
    with sentry_sdk.start_span(name="request", parent_span=None), tracer.start_as_current_span("request"):
        return observe("ada"), target.enqueue()

def call():
    print(json.dumps([[expected, run.result()] for expected, run in map(request, (work, job))]))

def in_process():
    with sentry_sdk.start_span(name="start-up"), app.testing():
        call()
        traces.clear()
        expected, run = request(fail)
        try:
            run.result()
        except graft.RunFailed:
            pass
    assert traces == [expected[0]] * 2, traces
"""


@pytest.mark.release
@pytest.mark.parametrize("has_children", [False, pytest.param(True, marks=pytest.mark.release)])
def test_an_enqueued_task_continues_the_traces_of_sentry_and_opentelemetry(tmp_path, monkeypatch, has_children):
    with closing(Project(tmp_path)) as project:
        project.write("traced.py", TRACED)
        monkeypatch.setenv("GRAFT_DATA", str(project.data))
        if has_children:
            project.worker("traced:app", "--processes", "1")
        command = [sys.executable, "-c", f"import traced; traced.{'call' if has_children else 'in_process'}()"]
        (first, first_seen), (second, second_seen) = json.loads(subprocess.check_output(forked(command), cwd=tmp_path))
    assert first_seen == first
    assert second_seen == second
    assert first[0] != second[0]
