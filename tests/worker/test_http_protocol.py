"""HTTP semantics against loopback servers: redirects, conditional requests, encodings, connection reuse and SOCKS."""

import gc
import gzip
import json
import sys

import pytest
import trio
from msgspec.structs import replace

from graft.plan.actions import HttpAction
from graft.plan.error_types import is_definite
from tests.support.attempts import const, error, value
from tests.support.forking import forked
from tests.support.http_server import answer, open_server
from tests.worker.test_http import request


@pytest.fixture
async def server():
    async with open_server() as opened:
        yield opened


def requests(server):
    return [f"{received.method} {received.target}" for received in server.received]


async def hang_up(_, stream):
    await stream.aclose()


@pytest.mark.parametrize(("status", "output"), [(304, "file"), (304, "text"), (304, "json"), (300, "file")])
async def test_a_response_without_the_resource_fails_and_leaves_the_file(bench, server, status, output):
    (bench.base / "data").write_text("current")
    server.answers["/x"] = answer(f"{status} X")
    outcome = await request(bench, f"{server.url}/x", output=output, output_path="data" if output == "file" else None)
    assert error(outcome).type == f"http.{status}"
    assert (bench.base / "data").read_text() == "current"


@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE"])
async def test_see_other_is_followed_with_a_plain_get(bench, server, method):
    server.answers = {"/a": answer("303 See Other", Location="/b"), "/b": answer(body=b"7")}
    assert value(await request(bench, f"{server.url}/a", method=method, json={"n": 1})) == 7
    assert requests(server) == [f"{method} /a", "GET /b"]
    assert not server.received[1].headers.keys() & {"content-type", "content-length", "idempotency-key"}


@pytest.mark.parametrize("result", [answer("404 Not Found"), answer("302 Found"), hang_up])
async def test_a_failure_after_see_other_does_not_deny_the_effect(bench, server, result):
    server.answers = {"/a": answer("303 See Other", Location="/b"), "/b": result}
    failure = error(await request(bench, f"{server.url}/a", method="POST"))
    assert not is_definite(failure.type)
    assert "was processed" in failure.title
    assert value(await request(bench, f"{server.url}/a", method="POST", output="none")) is None


@pytest.mark.parametrize("status", [307, 308])
async def test_a_body_follows_a_redirect_only_within_the_origin(bench, server, status):
    async with open_server() as other:
        server.answers["/a"] = answer(f"{status} Moved", Location="/b")
        server.answers["/b"] = answer(body=b"7")
        server.answers["/away"] = answer(f"{status} Moved", Location=other.url)
        assert value(await request(bench, f"{server.url}/a", method="POST", body="hi")) == 7
        last = server.received[-1]
        assert (last.method, last.body, last.headers["idempotency-key"]) == ("POST", b"hi", "key-1")
        assert error(await request(bench, f"{server.url}/away", method="POST")).type == f"http.{status}"
        assert not other.received


async def test_every_idempotency_key_fits_a_header_and_stays_distinct(bench, server):
    server.answers["/x"] = answer()
    valid = ["r:pay[a b]", "r:pay[Zo%C3%AB]", "x" * 255]
    keys = [*valid, "r:pay[Zoë]", "r:pay[Zoé]", "r:pay[a\nb]", "a ", "x" * 300, "x" * 301, "語" * 300]
    for key in keys * 2:
        assignment = bench.assign(HttpAction(const(f"{server.url}/x"), method="POST"))
        value(await bench.start(replace(assignment, idempotency_key=key)).wait())
    sent = [received.headers["idempotency-key"] for received in server.received]
    assert sent[:3] == valid
    assert len(set(sent)) == len(keys)
    assert max(map(len, sent)) == 255


async def test_a_check_looks_up_the_key_that_was_sent(server, tmp_path):
    async def check_known(received, stream):
        is_known = json.loads(received.body) == server.received[0].headers["idempotency-key"]
        await stream.send_all(answer(body=b"true" if is_known else b"false"))

    server.answers = {"/pay": hang_up, "/find": check_known}
    (tmp_path / "flow.toml").write_text(f"""
        [nodes.pay]
        for_each = ["Zoë"]
        each_key = "${{ item }}"
        effect = "once"
        http = {{ method = "POST", url = "{server.url}/pay" }}
        check_delay = "0s"
        check = {{ http = {{ method = "POST", url = "{server.url}/find", json = "${{ pay.key }}" }} }}
    """)
    await trio.run_process(forked([sys.executable, "-m", "graft", "run", "flow.toml"]), cwd=tmp_path)
    assert requests(server) == ["POST /pay", "POST /find"]


@pytest.mark.parametrize("encoding", ["UTF-8", "aws-chunked", "gzip,aws-chunked", "identity, GZIP"])
async def test_tokens_that_are_not_compression_are_ignored(bench, server, encoding):
    body = gzip.compress(b"7") if "gzip" in encoding.lower() else b"7"
    server.answers["/x"] = answer(body=body, Content_Encoding=encoding)
    assert value(await request(bench, f"{server.url}/x")) == 7


@pytest.mark.parametrize(
    ("source", "name", "media_type", "is_decoded"),
    [
        ("/a.tar.gz", "a", "application/x-tar", False),
        ("/a", "a", "application/octet-stream", False),
        ("/a.csv.gz", "a", "text/csv", False),
        ("/a", "a.csv.gz", "text/csv", False),
        ("/a.json", "a.json", "application/json", True),
        ("/a.csv.gz", "a.csv", "application/octet-stream", True),
    ],
)
async def test_a_download_keeps_its_bytes_unless_it_is_text(bench, server, source, name, media_type, is_decoded):
    packed = gzip.compress(b"7")
    server.answers[source] = answer(body=packed, Content_Encoding="gzip", Content_Type=media_type)
    value(await request(bench, server.url + source, output="file", output_path=name))
    assert (bench.base / name).read_bytes() == (b"7" if is_decoded else packed)
    assert server.received[0].headers["accept-encoding"] == "identity"


@pytest.mark.parametrize(
    ("method", "effect", "is_resent"),
    [("GET", "idempotent", True), ("HEAD", "idempotent", True), ("POST", "idempotent", False), ("GET", "once", False)],
)
async def test_only_safe_requests_are_resent_after_a_stale_connection(bench, server, method, effect, is_resent):
    used, pool_is_full = set(), trio.Event()

    async def once_per_connection(_, stream):
        if stream in used:
            await stream.aclose()
            return
        used.add(stream)
        if len(used) == 3:
            pool_is_full.set()
        await pool_is_full.wait()
        await stream.send_all(answer())

    server.answers["/x"] = once_per_connection
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(request, bench, f"{server.url}/x")
    outcome = await request(bench, f"{server.url}/x", {"effect": effect}, method=method)
    assert (outcome.status, len(server.received)) == (("succeeded", 5) if is_resent else ("failed", 4))


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # httpcore2 leaves the socket of a failed handshake to the GC
async def test_a_socks_proxy_is_used_and_no_proxy_bypasses_it(bench, server, monkeypatch):
    greetings = [b"nonsense", b"\5\0"]

    async def proxy(stream):
        greeting = greetings.pop(0)
        tunnel = [b"\5\0\0\1\x7f\0\0\1\0\0", answer(body=b'"proxy"')] if greeting == b"\5\0" else []
        for reply in (greeting, *tunnel):
            await stream.receive_some()
            await stream.send_all(reply)

    server.answers["/x"] = answer(body=b'"direct"')
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    monkeypatch.setenv("ALL_PROXY", f"socks5://127.0.0.1:{listeners[0].socket.getsockname()[1]}")
    monkeypatch.setenv("NO_PROXY", "localhost")
    async with trio.open_nursery() as nursery:
        await nursery.start(trio.serve_listeners, proxy, listeners)
        assert error(await request(bench, f"{server.url}/x")).type == "http.connect"
        assert value(await request(bench, f"{server.url}/x")) == "proxy"
        assert value(await request(bench, f"http://localhost:{server.port}/x")) == "direct"
        nursery.cancel_scope.cancel()
    gc.collect()
