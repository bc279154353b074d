"""Routing, decoding, streaming and error responses."""

from urllib.parse import quote

import attrs
import pytest
import trio

from graft.errors import NoQuorum, UsageError
from graft.transport.methods import METHODS
from graft.web.responses import Stream
from graft.web.routing import MAX_BODY_BYTES, PUBLIC, all_routes
from tests.support.web_api import as_user


async def test_the_openapi_document_lists_every_route_once(api):
    paths = (await api.read("/openapi.json"))["paths"]
    names = {operation["operationId"] for path in paths.values() for operation in path.values() if operation["summary"]}
    assert len(names) == len(all_routes())


def test_only_get_routes_have_the_rule_of_a_read():
    for route in all_routes():
        if route.rule != PUBLIC:
            assert METHODS[route.rule].mutates == (route.method != "GET"), route.path


BAD_REQUESTS = [
    ("GET /nothing", "", 404, "no such route"),
    ("PUT /runs", "", 405, "only GET"),
    ("GET /runs?limit=0", "", 400, "`limit` is invalid"),
    ("GET /runs?limit=1&limit=2", "", 400, "more than once"),
    ("GET /runs?stauts=failed", "", 400, "unknown query parameter `stauts`"),
    ("GET /runs?cursor=é", "", 400, "cursor is invalid"),
    ("GET /inbox?cursor=MQ", "", 400, "cursor is invalid"),
    ("GET /runs?where=nme", "", 400, "where: "),
    ("GET /schedules/f/backfill", "", 400, "`start` is required"),
    ("POST /runs/r/cancel", "", 404, "no run"),
    ("POST /runs/r/cancel", "{", 400, "invalid JSON"),
    ("POST /runs/r/cancel", '{"step": "a"}', 400, "unknown field `step`"),
    ("POST /runs/r/cancel", '{"path": ""}', 400, "$.path"),
    ("POST /runs/r/cancel", '{"reason": 1}', 400, "$.reason"),
    ("POST /runs/r/cancel", "[" * 5000, 400, "nested deeper"),
    ("POST /runs/r/cancel", " " * (MAX_BODY_BYTES + 1), 413, "exceeds the limit"),
]


async def test_bad_requests_get_problem_details(api):
    for line, body, status, detail in BAD_REQUESTS:
        response = await api.request(*line.split(), content=body, headers={"content-type": "application/json"})
        assert response.headers["content-type"] == "application/problem+json"
        assert response.status_code == response.json()["status"] == status, line
        assert detail in response.json()["detail"]
    assert (await api.post("/runs/r/cancel", data={"path": "a"})).status_code == 415


@pytest.mark.release
async def test_extreme_strings_cause_no_server_error(api):
    """Vary one argument at a time, which reaches deeper than random requests do."""
    await api.run("nodes.a = { for_each = [1], wait = 'approval' }")
    await api.schedule("schedules = [{ cron = '0 0 1 1 *' }]\nnodes.a.value = 1")
    valid = {"run_id": "r", "name": "f", "path": "a[0]", "start": "2024-01-01", "answer": "did"}
    extremes = ("\0", "²", "9" * 5000, "9" * 30, f"a[{'9' * 30}]", f"a[{'9' * 5000}]", "(" * 2000, "9999-12-31")
    failures = []
    for route in sorted(all_routes(), key=lambda route: (route.method != "GET", "cancel" in route.path)):
        if route.rule == PUBLIC or route.method == "DELETE" or route.path.endswith("/stream"):
            continue
        fields = attrs.fields_dict(route.hints["body"]) if "body" in route.hints else {}
        base = {part.name: valid.get(part.name, "x") for part in route.parameters if part.is_required}
        base |= {name: valid[name] for name in fields if name in valid}
        for name in [*(part.name for part in route.parameters), *fields]:
            for extreme in extremes:
                values = base | {name: extreme}
                path = route.path.format(**{key: quote(value) for key, value in values.items()})
                query = {
                    part.name: values[part.name]
                    for part in route.parameters
                    if part.location == "query" and part.name in values
                }
                body = {key: values[key] for key in fields if key in values}
                if (await api.request(route.method, path, params=query, json=body)).is_server_error:
                    failures.append(f"{route.name} {name}={extreme[:12]!r}")
    assert not failures, failures


async def test_a_denial_is_audited_once(api):
    for _ in range(2):
        assert (await api.post("/runs/r/cancel", headers=as_user("vic", "viewer"))).status_code == 403
    assert [(record.reason, record.identity, record.method) for record in api.audit] == [
        ("role", "vic", "Workflows/Act")
    ]
    assert (await api.get("/runs", headers=as_user(""))).headers["www-authenticate"] == "Bearer"


async def test_server_errors(api, caplog):
    errors = [NoQuorum("no quorum"), ZeroDivisionError("private")]

    async def fail():
        raise ExceptionGroup("", [errors.pop(0)])

    api.backend.status = fail
    outage, bug = await api.get("/cluster"), await api.get("/cluster")
    assert (outage.status_code, outage.json()["code"], outage.headers["retry-after"]) == (503, "no_quorum", "1")
    assert bug.status_code == 500
    assert "private" not in bug.text
    assert "private" in caplog.text


@pytest.mark.parametrize("cause", ["disconnect", "error"])
async def test_a_broken_stream_is_closed_and_never_completed(cause):
    sent, closed, disconnected = [], [], trio.Event()

    async def chunks():
        try:
            yield b"first"
            if cause == "error":
                raise UsageError("gone")
            disconnected.set()
            await trio.sleep_forever()
        finally:
            closed.append(True)

    async def receive():
        await disconnected.wait()
        return {"type": "http.disconnect"}

    async def send(message):
        sent.append(message)

    try:
        await Stream(chunks(), "text/plain")({"method": "GET"}, receive, send)
    except* UsageError:
        assert cause == "error"
    assert closed
    assert sent[-1]["more_body"]
