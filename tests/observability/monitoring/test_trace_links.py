"""The trace of a run is linked to the span of the caller that started it."""

import asyncio
import subprocess
import sys
from contextlib import asynccontextmanager

import httpx2
import pytest
import trio
from opentelemetry.sdk.trace import TracerProvider

from graft.api.starts import Start
from graft.engine.commands import CLUSTER_VERSION
from graft.member.server.process import open_member_process
from graft.plan.start_context import stored_context
from graft.sdk.outbox.session import start_batch
from graft.web.member import open_member_web
from graft_dsl import compile_text
from tests.member.server.harness import Field
from tests.observability.monitoring.collector import attribute
from tests.support.forking import forked
from tests.support.waiting import until

ECHO = 'graft = 1\nname = "echo"\n[nodes.echo]\nrun = "echo x$TRACEPARENT"'
TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
SPAN = "00f067aa0ba902b7"
HEADER = f"00-{TRACE}-{SPAN}-01"

tracer = TracerProvider(shutdown_on_exit=False).get_tracer("shop")


@asynccontextmanager
async def open_member(directory, endpoint):
    """Yield the field of a member on which `echo` is deployed, and a client."""
    field = Field(directory, "a")
    overrides = {"web.listen": "127.0.0.1:0", "engine.lease": "60s", "tracing.endpoint": endpoint}
    settings = field.settings("a", ["a"], **overrides)
    opening = open_member_process(settings, peers=list, log=field.log, audit=field.audited.append, web=open_member_web)
    async with opening as serving, field.client() as client:
        await until(lambda: serving.member.host.driver.version == CLUSTER_VERSION)
        await client.deploy_flow(compile_text(ECHO, filename="echo.toml", base=directory), bundle=False)
        yield field, client


async def links_of(collector, run_id):
    """Wait for the span of a run, and return the trace id and the span id of each of its links."""

    def find():
        return [
            span for span in collector.spans if span.name == "run echo" and attribute(span, "graft.run_id") == run_id
        ]

    (span,) = await until(find)
    return [(link.trace_id.hex(), link.span_id.hex()) for link in span.links]


def ids_of(span):
    return f"{span.context.trace_id:032x}", f"{span.context.span_id:016x}"


@pytest.mark.release
async def test_every_start_of_a_client_is_linked_to_its_current_span(tmp_path, collector):
    plan = compile_text(ECHO).plan

    def start_of(run_id, **context):
        return Start(plan, {}, tmp_path, run_id, context=context)

    async def start_under_asyncio(field):
        async with field.client() as client:
            with tracer.start_as_current_span("request") as span:
                await client.start_flow("echo", run_id="asyncio")
            await client.start_flow("echo", run_id="asyncio-later")
        return span

    async with open_member(tmp_path, collector.url) as (field, client):
        with tracer.start_as_current_span("request") as request:
            await client.start(plan, base=tmp_path, run_id="plan")
            await client.start_flow("echo", run_id="name")
            await client.submit_start(start_of("record"))
            assert not [started async for started in client.start_many([start_of("many")]) if started.error]
            await client.start_run(start_of("explicit", traceparent=HEADER))
            # A relay may run inside a span that has nothing to do with the rows.
            rows = [(start_of("row"), {}), (start_of("traced-row", traceparent=HEADER), {})]
            assert await start_batch(client, rows, None) == {}
        await client.start_flow("echo", run_id="later")
        with tracer.start_as_current_span("repeat"):
            assert await client.start(plan, base=tmp_path, run_id="plan") == "plan"
        asyncio_request = await trio.to_thread.run_sync(lambda: asyncio.run(start_under_asyncio(field)))

        for run_id in ("plan", "name", "record", "many"):
            assert await links_of(collector, run_id) == [ids_of(request)]
        for run_id in ("explicit", "traced-row"):
            assert await links_of(collector, run_id) == [(TRACE, SPAN)]
        for run_id in ("later", "asyncio-later", "row"):
            assert await links_of(collector, run_id) == []
        assert await links_of(collector, "asyncio") == [ids_of(asyncio_request)]
        # Outside an app, the parent of a step's spans is still its attempt.
        assert (await client.output("plan", "echo"))[1:] in collector.traceparents("echo")


async def test_an_http_start_is_linked_to_a_valid_header(tmp_path, collector):
    async with open_member(tmp_path, collector.url) as (field, client):
        token = {"Authorization": f"Bearer {(await client.create_token('shop', ['author'])).secret}"}
        (url,) = (line.split()[-1] for line in field.lines if "serves the web UI" in line)
        async with httpx2.AsyncClient(base_url=f"{url}/api/v1", headers=token, timeout=60, trust_env=False) as api:

            async def start(run_id, *traceparents, key=""):
                headers = [(b"traceparent", value.encode()) for value in traceparents]
                headers += [(b"Idempotency-Key", key.encode())] if key else []
                response = await api.post("/flows/echo/runs", json={"run_id": run_id}, headers=headers)
                assert response.raise_for_status().json()["run_id"] == run_id
                return await links_of(collector, run_id)

            other = f"00-{'1' * 32}-{'2' * 16}-01"
            for run_id, key in (("by-id", ""), ("by-key", "once")):
                assert await start(run_id, HEADER, key=key) == [(TRACE, SPAN)]
                assert await start(run_id, other, key=key) == [(TRACE, SPAN)]
            assert await start("none") == []
            assert await start("malformed", "00-é") == []
            assert await start("ambiguous", HEADER, other) == []


async def test_without_tracing_on_the_members_a_step_continues_the_trace_of_the_caller(tmp_path):
    async with open_member(tmp_path, "") as (_, client):
        with tracer.start_as_current_span("request") as request:
            run = await client.wait(await client.start_flow("echo"))
        assert tuple((await client.output(run.run_id, "echo")).split("-")[1:3]) == ids_of(request)


FUNCTIONS = """
import os, sys
import graft
from opentelemetry.sdk.trace import TracerProvider

tracer = TracerProvider().get_tracer("shop")

@graft.task
def parent() -> str:
    span = tracer.start_span("work")
    return f"{span.parent.span_id:x}" if span.parent else ""

@graft.task(cache="1h")
def cached() -> str:
    return os.urandom(8).hex()

@graft.flow
def plain():
    return {"parent": parent(), "cached": cached()}

def main():
    results = []
    for options in ({}, {"alias": "named"}):
        with tracer.start_as_current_span("request") as request:
            results.append(graft.run(plain, **options))
        assert results[-1]["parent"] == f"{request.context.span_id:x}"
    assert graft.run(plain) == {"parent": "", "cached": results[0]["cached"]}
"""


@pytest.mark.slow
def test_a_flow_outside_an_app_continues_only_the_trace_of_its_own_caller(tmp_path, monkeypatch):
    (tmp_path / "traced.py").write_text(FUNCTIONS)
    monkeypatch.setenv("GRAFT_DATA", str(tmp_path / "data"))
    subprocess.run(forked([sys.executable, "-c", "import traced; traced.main()"]), cwd=tmp_path, check=True)


@pytest.mark.parametrize(
    ("header", "expected"),
    [
        (HEADER, HEADER),
        (f"00-{TRACE}-{SPAN}-03", f"00-{TRACE}-{SPAN}-03"),
        (f"cc-{TRACE}-{SPAN}-ff-future", HEADER),
        (f"cc-{TRACE}-{SPAN}-01", HEADER),
        (f"cc-{TRACE}-{SPAN}-01future", None),
        (f"ff-{TRACE}-{SPAN}-01", None),
        (f"{HEADER}-more", None),
        (f"{HEADER}\n", None),
        (HEADER.upper(), None),
        (HEADER[:-1], None),
        (f"00-{'0' * 32}-{SPAN}-01", None),
        (f"00-{TRACE}-{'0' * 16}-01", None),
        ("", None),
    ],
)
def test_a_malformed_traceparent_is_dropped_with_its_tracestate(header, expected):
    context = dict(stored_context({"traceparent": header, "tracestate": "a=b"}))
    assert context == ({"traceparent": expected, "tracestate": "a=b"} if expected else {})


def test_a_caller_without_opentelemetry_does_not_import_it():
    code = f"""
import sys
from graft.api.starts import Start
from graft.client.starts import StartRequests
from graft.sdk.start_context import capture_context
from graft_dsl import compile_text

assert not StartRequests().request(Start(compile_text({ECHO!r}).plan)).context
assert not capture_context(None)
assert "opentelemetry" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", code], check=True)
