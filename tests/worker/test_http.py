"""`http` steps against a local server: requests, responses, errors, secrets and limits."""

from __future__ import annotations

import errno
import gzip
import json
import math
import os
import threading
import zlib
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from graft.plan import DeclaredSecret
from graft.plan.actions import HttpAction
from graft.worker.assignment import Outcome
from graft.worker.kinds import handlers
from graft.worker.kinds.decompression import CHUNK_BYTES, Decoder
from graft.worker.kinds.http import retry_after_ms
from graft.worker.kinds.http_client import HttpClient
from graft.worker.worker import Worker
from tests.support.attempts import Bench, const, error, everywhere_in_ci, value
from tests.support.http_server import Received, Server, answer, open_server
from tests.support.waiting import until
from tests.worker.limits import HOUR_MS, HOUR_SECONDS, advance

TOKEN = "s3cr3t-token"


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    async with open_server() as opened:
        yield opened


@pytest.fixture
async def bench(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> Bench:
    monkeypatch.setenv("TEST_TOKEN", TOKEN)
    bench.secrets["TOKEN"] = DeclaredSecret("TOKEN", "env", "TEST_TOKEN")
    return bench


async def request(bench: Bench, url: str, node: dict[str, Any] | None = None, **action: Any) -> Outcome:
    for name in action.keys() & {"headers", "query", "json", "body"}:
        if not isinstance(action[name], tuple):
            action[name] = const(action[name])
    return await bench.do(HttpAction(const(url), **action), **(node or {}))


@everywhere_in_ci
async def test_get_json(bench: Bench, server: Server) -> None:
    server.answers["/x"] = answer(body=b'{"a": [1]}', Content_Type="application/json")
    outcome = await request(bench, f"{server.url}/x?q=1", query={"q": ["a b", 2], "n": None, "t": True})
    assert value(outcome) == {"a": [1]}
    (got,) = server.received
    assert (got.method, got.target) == ("GET", "/x?q=a+b&q=2&t=true")
    assert got.headers["user-agent"].startswith("graft/")
    assert "idempotency-key" not in got.headers
    assert bench.log() == [f"graft GET {server.url}/x returned 200 OK"]


async def test_post(bench: Bench, server: Server) -> None:
    server.answers["/x"] = answer("201 Created", b"done")
    outcome = await request(
        bench,
        f"{server.url}/x",
        method="POST",
        headers={"X-Number": 5},
        bearer=("var", "secrets.TOKEN"),
        json={"amount": 3, "ok": True},
        output="text",
    )
    assert value(outcome) == "done"
    (got,) = server.received
    assert json.loads(got.body) == {"amount": 3, "ok": True}
    assert got.headers["content-type"] == "application/json"
    assert got.headers["authorization"] == f"Bearer {TOKEN}"
    assert got.headers["x-number"] == "5"
    assert got.headers["idempotency-key"] == "key-1"


async def test_body_and_custom_headers(bench: Bench, server: Server) -> None:
    server.answers["/x"] = answer(body=b"a\nb\n")
    headers = {"content-type": "text/csv", "Idempotency-Key": "mine"}
    outcome = await request(bench, f"{server.url}/x", method="POST", headers=headers, body="a,b\n", output="lines")
    assert value(outcome) == ["a", "b"]
    (got,) = server.received
    assert got.body == b"a,b\n"
    assert (got.headers["content-type"], got.headers["idempotency-key"]) == ("text/csv", "mine")


@pytest.mark.parametrize(("output", "expected"), [("json", None), ("none", None), ("text", "")])
async def test_empty_response(bench: Bench, server: Server, output: Any, expected: Any) -> None:
    server.answers["/x"] = b"HTTP/1.1 204 No Content\r\n\r\n"
    assert value(await request(bench, f"{server.url}/x", output=output)) == expected


async def test_file(bench: Bench, server: Server) -> None:
    server.answers["/x"] = answer(body=gzip.compress(b"x" * 3_000_000, mtime=0), Content_Encoding="gzip")
    outcome = await request(bench, f"{server.url}/x", output="file", output_path="x.bin")
    assert value(outcome)["size"] == 3_000_000
    assert [path.name for path in bench.base.iterdir()] == ["x.bin"]
    assert (bench.base / "x.bin").read_bytes() == b"x" * 3_000_000


async def test_truncated_download_leaves_no_file(bench: Bench, server: Server) -> None:
    async def cut(_: Received, stream: trio.SocketStream) -> None:
        await stream.send_all(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf")
        await stream.aclose()

    server.answers["/x"] = cut
    record = error(await request(bench, f"{server.url}/x", output="file", output_path="x.bin"))
    assert record.type == "http.connect.lost"
    assert record.title.startswith(f"GET {server.url}/x: the connection was lost")
    assert list(bench.base.iterdir()) == []


@pytest.mark.parametrize("status", ["402 Payment Required", "503 Service Unavailable", "418 I'm a teapot"])
async def test_status_code_becomes_the_error_type(bench: Bench, server: Server, status: str) -> None:
    server.answers["/x"] = answer(status, b"because", Retry_After="7")
    outcome = await request(bench, f"{server.url}/x?token=abc")
    record = error(outcome)
    assert record.type == f"http.{status[:3]}"
    assert record.title == f"GET {server.url}/x returned {status}"
    assert record.detail == "because"
    assert outcome.retry_after_ms == 7000


def test_retry_after() -> None:
    assert retry_after_ms({"Retry-After": " 12 "}) == 12_000
    assert retry_after_ms({"Retry-After": "Wed, 21 Oct 2015 07:28:00 GMT"}, wall=1445412470.0) == 10_000
    assert retry_after_ms({"Retry-After": "Wed, 21 Oct 2015 07:28:00 GMT"}) == 0
    assert retry_after_ms({"Retry-After": "soon"}) is None
    assert retry_after_ms({"Retry-After": "-5"}) is None
    assert retry_after_ms({}) is None


async def test_nobody_listens(bench: Bench) -> None:
    record = error(await request(bench, "http://127.0.0.1:9/x"))
    assert record.type == "http.connect"
    assert record.title == "GET http://127.0.0.1:9/x: cannot connect: connection refused: is the server running?"


@pytest.mark.parametrize("url", ["ftp://x/y", "no url", "http://", "http://[::1", "http://127.0.0.1:99999/"])
async def test_bad_urls(bench: Bench, url: str) -> None:
    record = error(await request(bench, url))
    assert record.type == "expression"
    assert record.title.startswith("invalid request: ")


async def test_bad_header(bench: Bench, server: Server) -> None:
    record = error(await request(bench, server.url, headers={"X": "a\r\nEvil: 1"}))
    assert (record.type, server.received) == ("expression", [])


async def test_non_ascii_header_is_rejected(bench: Bench) -> None:
    record = error(await request(bench, "http://127.0.0.1:9/x", headers={"X-Name": "Zoë"}))
    assert record.title == "invalid request: the header 'X-Name' contains non-ASCII characters"


async def test_not_json(bench: Bench, server: Server) -> None:
    server.answers["/x"] = answer(body=b"<html>\n<b>hello", Content_Type="text/html; charset=utf-8")
    record = error(await request(bench, f"{server.url}/x"))
    assert record.type == "output_schema"
    assert record.title == (
        f"the response to GET {server.url}/x (text/html) is not JSON: expecting value at line 1, column 1"
    )
    assert record.detail == '<html>\n^\nuse `output = "text"` for a response that is not JSON'


async def test_returns_is_checked(bench: Bench, server: Server) -> None:
    server.answers["/x"] = answer(body=b'{"total": "3"}')
    record = error(await request(bench, f"{server.url}/x", {"returns": ("record", (("total", "int"),))}))
    assert record.type == "output_schema"
    assert "`total`: expected int, got string" in record.title


@pytest.mark.parametrize("encoding", ["", "gzip", "deflate", "raw"])
async def test_oversized_response_is_rejected(bench: Bench, server: Server, encoding: str) -> None:
    body = b"x" * (bench.max_result_bytes + 1)
    raw = zlib.compressobj(wbits=-15)
    encoded = {
        "": body,
        "gzip": gzip.compress(body, mtime=0),
        "deflate": zlib.compress(body),
        "raw": raw.compress(body) + raw.flush(),
    }[encoding]
    headers = {"Content_Encoding": encoding.replace("raw", "deflate")} if encoding else {}
    server.answers["/x"] = answer(body=encoded, **headers)
    assert error(await request(bench, f"{server.url}/x", output="text")).type == "too_large"
    bench.max_result_bytes *= 2
    assert value(await request(bench, f"{server.url}/x", output="text")) == body.decode()


@pytest.mark.parametrize("size", [CHUNK_BYTES, CHUNK_BYTES + 1, CHUNK_BYTES + 200])
def test_final_partial_chunk_is_decoded(size: int) -> None:
    """Raw deflate has no trailing checksum, so the input may run out before the output does."""
    raw, decoder = zlib.compressobj(wbits=-15), Decoder("deflate")
    assert b"".join(decoder.feed(raw.compress(b"a" * size) + raw.flush())) == b"a" * size
    decoder.finish()


@pytest.mark.parametrize(
    ("encoding", "body", "reason"),
    [
        ("gzip", gzip.compress(b"hello" * 100, mtime=0)[:-12], "it is truncated"),
        ("br", b"x", "unsupported content encoding 'br'"),
    ],
)
async def test_damaged_encoding(bench: Bench, server: Server, encoding: str, body: bytes, reason: str) -> None:
    server.answers["/x"] = answer(body=body, Content_Encoding=encoding)
    record = error(await request(bench, f"{server.url}/x", output="text"))
    assert record.type == "output_schema"
    assert reason in record.title


async def test_response_without_a_body_is_not_decoded(bench: Bench, server: Server) -> None:
    """Object stores also send `Content-Encoding` in response to HEAD."""
    server.answers["/x"] = answer(Content_Encoding="br")
    for method in ("HEAD", "GET"):
        assert value(await request(bench, f"{server.url}/x", method=method)) is None


async def test_truncated_gzip_response_is_not_treated_as_empty(bench: Bench, server: Server) -> None:
    async def cut_off(_: Received, stream: trio.SocketStream) -> None:
        await stream.send_all(b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\n\r\n" + gzip.compress(b"{}")[:10])
        await stream.aclose()

    server.answers["/x"] = cut_off
    outcome = await request(bench, f"{server.url}/x")
    assert error(outcome).title == "the response cannot be decoded: it is truncated"


async def test_redirects(bench: Bench, server: Server) -> None:
    server.answers["/a"] = answer("302 Found", Location="/b")
    server.answers["/b"] = answer(body=b"2")
    server.answers["/loop"] = answer("302 Found", Location="/loop")
    assert value(await request(bench, f"{server.url}/a")) == 2
    record = error(await request(bench, f"{server.url}/a", method="POST"))
    assert record.type == "http.302"
    assert record.title == f"POST {server.url}/a returned 302 Found, which is not followed for POST"
    assert (
        error(await request(bench, f"{server.url}/loop")).title
        == f"GET {server.url}/loop was redirected more than 10 times"
    )


async def test_secrets_do_not_follow_a_redirect_to_another_origin(bench: Bench, server: Server) -> None:
    async with open_server() as other:
        server.answers["/a"] = answer("302 Found", Location=f"{other.url}/b")
        server.answers["/same"] = answer("302 Found", Location=f"{server.url}/c")
        other.answers["/b"] = server.answers["/c"] = answer(body=b"2")
        headers = ("dict", (("const", "X-Key"), ("var", "secrets.TOKEN")), (("const", "X-Plain"), ("const", "p")))
        for path in ("/a", "/same"):
            outcome = await request(bench, server.url + path, headers=headers, bearer=("var", "secrets.TOKEN"))
            assert value(outcome) == 2
        assert other.received[0].headers["x-plain"] == "p"
        assert TOKEN not in str(other.received)
        assert server.received[-1].headers["x-key"] == TOKEN


async def test_cookies_are_not_shared_between_steps(bench: Bench, server: Server) -> None:
    server.answers["/a"] = answer(body=b"1", Set_Cookie="session=1; Path=/")
    await request(bench, f"{server.url}/a")
    await request(bench, f"{server.url}/a")
    assert "cookie" not in server.received[1].headers


async def test_secrets_are_redacted_in_errors_and_logs(bench: Bench, server: Server) -> None:
    server.answers["/x"] = answer(f"500 oh {TOKEN}", f"you sent {TOKEN}".encode())
    record = error(await request(bench, f"{server.url}/x", bearer=("var", "secrets.TOKEN")))
    assert record.detail == "you sent ***"
    assert TOKEN not in str(record)
    assert bench.log() == [f"graft GET {server.url}/x returned 500 oh ***"]


class SlowMaking:
    """A client factory that blocks until `go` is set."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.made = 0
        self.go = threading.Event()
        monkeypatch.setattr(handlers, "_new_client", self._new_client)

    def _new_client(self) -> HttpClient:
        self.made += 1
        self.go.wait(600)
        return HttpClient()


@pytest.fixture
def making(monkeypatch: pytest.MonkeyPatch) -> Iterator[SlowMaking]:
    making = SlowMaking(monkeypatch)
    yield making
    making.go.set()


async def test_client_is_created_once_outside_step_timeouts(bench: Bench, server: Server, making: SlowMaking) -> None:
    server.answers["/x"] = answer(body=b"1")
    attempts = [bench.start(bench.assign(HttpAction(const(f"{server.url}/x")), timeout_ms=HOUR_MS)) for _ in range(3)]
    await until(lambda: making.made == 1)
    assert isinstance(bench.worker, Worker)
    assert {attempt.scope.deadline for attempt in bench.worker._attempts.values()} == {math.inf}
    making.go.set()
    assert [value(await attempt.wait()) for attempt in attempts] == [1, 1, 1]
    assert making.made == 1


async def test_a_step_that_waits_for_the_client_can_be_cancelled(
    bench: Bench, server: Server, making: SlowMaking
) -> None:
    attempts = [bench.start(bench.assign(HttpAction(const(f"{server.url}/x")))) for _ in range(2)]
    await until(lambda: making.made == 1)
    for attempt in attempts:
        attempt.cancel()
    making.go.set()
    assert [(await pending.wait()).status for pending in attempts] == ["cancelled", "cancelled"]
    assert server.received == []


@pytest.mark.parametrize(("name", "text"), [("ALL_PROXY", "gopher://x"), ("SSL_CERT_FILE", "/nowhere/ca.pem")])
async def test_invalid_client_environment_is_reported(
    bench: Bench, server: Server, monkeypatch: pytest.MonkeyPatch, name: str, text: str
) -> None:
    monkeypatch.setenv(name, text)
    failure = error(await request(bench, f"{server.url}/x"))
    assert failure.type == "http.connect"
    assert failure.title.startswith("the HTTP client cannot be created: ")
    assert name in failure.detail
    monkeypatch.delenv(name)
    server.answers["/x"] = answer(body=b"1")
    assert value(await request(bench, f"{server.url}/x")) == 1


async def test_timeout_and_cancel(bench: Bench, server: Server, clock: MockClock) -> None:
    async def hang(_: Received, stream: trio.SocketStream) -> None:
        await stream.send_all(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n")
        await trio.sleep_forever()

    server.answers["/x"] = hang
    pending = bench.start(bench.assign(HttpAction(const(f"{server.url}/x")), timeout_ms=HOUR_MS))
    await until(lambda: server.received)
    await advance(bench, HOUR_SECONDS)
    assert (await pending.wait()).status == "timed_out"
    pending = bench.start(bench.assign(HttpAction(const(f"{server.url}/x"))))
    await until(lambda: len(server.received) == 2)
    pending.cancel()
    assert (await pending.wait()).status == "cancelled"


# URLs are sent verbatim


def path_of(target: str) -> str:
    """Return the path under which the server looks up its response."""
    return target.partition("?")[0]


EXACT = [
    "/x?acl&sig=a%2Bb%20c&t=1;2",
    "/x?",
    "/x?a=1&&b",
    "/a/../b//c/./d%2Fe%2f",
    "/x?u=http://other/y?z=1",
    "/~x/!$&'()*+,;=:@%41",
    '/x?q={}|^`"<>\\[]',
    "/%zz%",
    "/x?+a+b",
]


@pytest.mark.parametrize("target", EXACT)
async def test_url_is_requested_verbatim(bench: Bench, server: Server, target: str) -> None:
    server.answers[path_of(target)] = answer(body=b"1")
    assert value(await request(bench, server.url + target + "#fragment", query={"left out": None})) == 1
    assert [request.target for request in server.received] == [target]


@pytest.mark.parametrize("target", EXACT)
async def test_redirect_is_followed_verbatim(bench: Bench, server: Server, target: str) -> None:
    server.answers["/from"] = answer("302 Found", Location=server.url + target)
    server.answers[path_of(target)] = answer(body=b"1")
    assert value(await request(bench, f"{server.url}/from")) == 1
    assert [request.target for request in server.received] == ["/from", target]


@pytest.mark.parametrize(
    ("location", "target"),
    [
        ("../y?a=%20b+c;d#f", "/dir/y?a=%20b+c;d"),
        ("?sig=a%2Bb", "/dir/sub/from?sig=a%2Bb"),
        ("/z?acl", "/z?acl"),
        ("y;p=1", "/dir/sub/y;p=1"),
    ],
)
async def test_a_relative_redirect(bench: Bench, server: Server, location: str, target: str) -> None:
    async def redirect(got: Received, stream: trio.SocketStream) -> None:
        first = got.target.endswith("?old=1")
        await stream.send_all(answer("307 Temporary Redirect", Location=location) if first else answer(body=b"1"))

    server.answers["/dir/sub/from"] = server.answers[path_of(target)] = redirect
    assert value(await request(bench, f"{server.url}/dir/sub/from?old=1")) == 1
    assert [request.target for request in server.received] == ["/dir/sub/from?old=1", target]


async def test_illegal_url_characters_are_percent_encoded(bench: Bench, server: Server) -> None:
    server.answers["/h%C3%A9%20x"] = answer(body=b"1")
    assert value(await request(bench, f"{server.url}/hé x?q=✓")) == 1
    assert server.received[0].target == "/h%C3%A9%20x?q=%E2%9C%93"


async def test_query_leaves_the_rest_of_the_url_alone(bench: Bench, server: Server) -> None:
    server.answers["/x"] = answer(body=b"1")
    query = {"page": 3, "tag": ["a &", "b"]}
    assert value(await request(bench, f"{server.url}/x?acl&page=1&sig=a%2Bb%20c&t=1;2", query=query)) == 1
    assert server.received[0].target == "/x?acl&sig=a%2Bb%20c&t=1;2&page=3&tag=a+%26&tag=b"


# Library exceptions are reported as request or response errors


@pytest.mark.parametrize(
    "url",
    [
        "http://xn--a.example/",
        "http://a..b/",
        f"http://{'a' * 64}.example/",
        "http://[::1/",
        "http://h:99999/",
        "http://\ud800/",
    ],
)
async def test_invalid_hosts(bench: Bench, url: str) -> None:
    assert error(await request(bench, url)).type in ("expression", "http.connect")


@pytest.mark.parametrize("headers", [{"X": "é"}, {"X": "a\nb"}, {"X Y": "1"}, {"": "1"}, {"X": "\ud800"}])
async def test_invalid_headers(bench: Bench, server: Server, headers: dict[str, str]) -> None:
    assert error(await request(bench, f"{server.url}/x", headers=headers)).type == "expression"
    assert server.received == []


@pytest.mark.parametrize("charset", ["utf-8,gbk", "base64", "undefined", "idna", "no-such", "x" * 300, '""'])
async def test_unknown_charset_falls_back_to_utf8(bench: Bench, server: Server, charset: str) -> None:
    server.answers["/x"] = answer(body="héllo".encode(), Content_Type=f"text/plain; charset={charset}")
    assert value(await request(bench, f"{server.url}/x", output="text")) == "héllo"


@pytest.mark.parametrize(
    ("charset", "encoding"), [("", "utf-8-sig"), ("utf-8", "utf-8-sig"), ("latin-1", "latin-1"), ("utf-16", "utf-16")]
)
async def test_a_response_is_decoded_with_its_charset(bench: Bench, server: Server, charset, encoding) -> None:
    server.answers["/x"] = answer(body='"pâte"'.encode(encoding), Content_Type=f"text/plain; charset={charset}")
    assert value(await request(bench, f"{server.url}/x", output="text")) == '"pâte"'
    assert value(await request(bench, f"{server.url}/x")) == "pâte"


async def test_json_that_is_not_utf8(bench: Bench, server: Server) -> None:
    server.answers["/x"] = answer(body=b'["a\xff"]')
    record = error(await request(bench, f"{server.url}/x"))
    assert record.type == "output_schema"
    assert "is not UTF-8 text: byte 3" in record.title


@pytest.mark.parametrize(
    "cookie", ["a=b; Max-Age=" + "9" * 400, "a=b; expires=Thu, 99 Foo 99999 99:99:99", "=;=;\xff", "a" * 5000]
)
async def test_cookies_are_not_read(bench: Bench, server: Server, cookie: str) -> None:
    server.answers["/x"] = answer(body=b"1", Set_Cookie=cookie)
    assert value(await request(bench, f"{server.url}/x")) == 1


@pytest.mark.parametrize(
    "text",
    [
        "",
        "soon",
        "-1",
        "Fri, 31 Dec 9999 23:59:59 -2300",
        "Mon, 01 Jan 0001 00:00:00 +2300",
        "1e9",
        "²",
        "Mon, , ,",
        "0 0 0 0 0",
    ],
)
def test_malformed_retry_after(text: str) -> None:
    delay_ms = retry_after_ms({"Retry-After": text})
    assert delay_ms is None or delay_ms >= 0


@pytest.mark.parametrize(
    ("location", "text"),
    [
        (None, "returned 302 without a `Location` header"),
        ("", "returned 302 without a `Location` header"),
        ("ftp://h/x", "returned 302 with an invalid redirect: 'ftp://h/x' is not an http or https URL"),
        ("http://", "returned 302 with an invalid redirect"),
        ("http://[::1/", "returned 302 with an invalid redirect"),
        ("http://h:port/", "returned 302 with an invalid redirect"),
    ],
)
async def test_invalid_redirect_locations(bench: Bench, server: Server, location: str | None, text: str) -> None:
    where: dict[str, Any] = {} if location is None else {"Location": location}
    server.answers["/x"] = answer("302 Found", **where)
    record = error(await request(bench, f"{server.url}/x"))
    assert record.type == "http.302"
    assert record.title.startswith(f"GET {server.url}/x {text}")


@pytest.mark.parametrize("kind", ["http", "run"])
async def test_lines_are_split_only_on_newlines(bench: Bench, server: Server, kind: str) -> None:
    text = "a\u2028b\vc\x85d\fe\x1cf\rg\r\nh\n\ni\n"
    server.answers["/x"] = answer(body=text.encode(), Content_Type="text/plain; charset=utf-8")
    if kind == "http":
        result = await request(bench, f"{server.url}/x", output="lines")
    else:
        result = await bench.run("cat", stdin=text, output="lines")
    assert value(result) == ["a\u2028b\vc\x85d\fe\x1cf\rg", "h", "", "i"]


# Files


@pytest.mark.parametrize("path", ["sub/../../x.bin", "/tmp/graft-x.bin", "..", "", 7, ["x"]])
async def test_a_computed_path_stays_in_the_directory_of_the_flow(bench: Bench, server: Server, path: Any) -> None:
    server.answers["/x"] = answer(body=b"data")
    bench.values["params.p"] = path
    outcome = await request(bench, f"{server.url}/x", output="file", output_path=("var", "params.p"))
    if path == 7:
        assert value(outcome)["path"] == "7"
        return
    assert error(outcome).type == "expression"
    assert server.received == []


async def test_unwritable_download_path_is_reported(bench: Bench, server: Server) -> None:
    server.answers["/x"] = answer(body=b"data")
    record = error(await request(bench, f"{server.url}/x", output="file", output_path="no/x.bin"))
    assert (record.type, record.title) == (
        "output_schema",
        f"the file {bench.base}/no/x.bin cannot be written: No such file or directory",
    )
    (bench.base / "dir").mkdir()
    record = error(await request(bench, f"{server.url}/x", output="file", output_path="dir"))
    assert record.title == f"the file {bench.base}/dir cannot be written: it is a directory"
    assert [path.name for path in bench.base.iterdir()] == ["dir"]


async def test_download_does_not_replace_a_special_file(bench: Bench, server: Server) -> None:
    server.answers["/x"] = answer(body=b"data")
    os.mkfifo(bench.base / "fifo")
    (bench.base / "link").symlink_to("fifo")
    for name in ("fifo", "link"):
        record = error(await request(bench, f"{server.url}/x", output="file", output_path=name))
        assert record.title == f"the file {bench.base}/{name} cannot be written: it is not a regular file"
    assert (bench.base / "fifo").is_fifo()
    assert (bench.base / "link").is_symlink()


async def test_download_size_is_bounded(bench: Bench, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("graft.worker.files.access.MAX_DOWNLOAD_BYTES", 1_000_000)
    server.answers["/x"] = answer(body=gzip.compress(b"x" * 1_000_000, mtime=0), Content_Encoding="gzip")
    server.answers["/y"] = answer(body=gzip.compress(b"x" * 1_000_001, mtime=0), Content_Encoding="gzip")
    assert value(await request(bench, f"{server.url}/x", output="file", output_path="x"))["size"] == 1_000_000
    assert error(await request(bench, f"{server.url}/y", output="file", output_path="y")).type == "too_large"
    assert [path.name for path in bench.base.iterdir()] == ["x"]


async def test_full_disk_is_a_shortage(bench: Bench, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: Any) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    server.answers["/x"] = answer(body=b"x" * 100)
    with monkeypatch.context() as patch:
        patch.setattr("graft.worker.files.access.Download._flush", full)
        outcome = await request(bench, f"{server.url}/x", output="file", output_path="x")
    assert (outcome.status, outcome.error and outcome.error.type) == ("lost", "shortage")
    assert list(bench.base.iterdir()) == []
