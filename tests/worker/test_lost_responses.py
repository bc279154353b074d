"""Real clients against a local server that misbehaves: which of their exceptions leave a request in doubt."""

import asyncio
import importlib
import smtplib
import socket
import socketserver
import struct
import threading
import urllib.request
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial

import pytest

import graft
from graft.worker.python.lost_responses import rules_out_effect, shows_lost_response

SHORT = 0.05  # seconds, for a timeout that must expire
LONG = 600


def response(status):
    body = b'{"error": {"message": "no"}}'
    return b"HTTP/1.1 %d No\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body)


REPLIES = {
    "closed": b"",
    "truncated": b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n{",
    "truncated_chunk": b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n10\r\n{",
    **{str(status): response(status) for status in (402, 429, 502, 503, 504, 520, 524)},
}


class Http(socketserver.StreamRequestHandler):
    def read_request(self):
        length = 0
        while line := self.rfile.readline().strip().lower():
            if line.startswith(b"content-length:"):
                length = int(line.partition(b":")[2])
        self.rfile.read(length)

    def handle(self):
        self.read_request()
        if self.server.fault == "silent":
            self.rfile.read()
        elif self.server.fault == "reset":
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        else:
            self.wfile.write(REPLIES.get(self.server.fault, b"554 rejected\r\n"))


class Smtp(Http):
    def read_request(self):
        self.wfile.write(b"220 ready\r\n")
        while self.rfile.readline().strip().lower() not in (b"data", b""):
            self.wfile.write(b"250 ok\r\n")
        self.wfile.write(b"354 continue\r\n")
        while self.rfile.readline() not in (b".\r\n", b""):
            pass


class Server(socketserver.ThreadingTCPServer):
    def shutdown_request(self, request):
        request.close()  # The default would send FIN before the reset.


@contextmanager
def serve(fault, handler=Http):
    """Yield the port of a server that has a fault."""
    with ExitStack() as stack:
        if fault in ("refused", "unaccepted"):
            listener = stack.enter_context(socket.socket())
            listener.bind(("127.0.0.1", 0))
            if fault == "unaccepted":
                listener.listen(0)
                with suppress(TimeoutError):
                    while True:
                        stack.enter_context(socket.create_connection(listener.getsockname(), SHORT))
            yield listener.getsockname()[1]
            return
        server = stack.enter_context(Server(("127.0.0.1", 0), handler))
        server.fault = fault
        threading.Thread(target=server.serve_forever, args=(0.005,)).start()
        stack.callback(server.shutdown)
        yield server.server_address[1]


def with_httpx(package, url, connect, read):
    httpx = importlib.import_module(package)
    httpx.post(
        url, timeout=httpx.Timeout(read, connect=connect), verify=False, follow_redirects=True
    ).raise_for_status()


def with_async_httpx(url, connect, read):
    import httpx

    async def post():
        async with httpx.AsyncClient(
            timeout=httpx.Timeout(read, connect=connect), verify=False, follow_redirects=True
        ) as client:
            (await client.post(url)).raise_for_status()

    asyncio.run(post())


def with_requests(url, connect, read):
    import requests

    requests.post(url, timeout=(connect, read)).raise_for_status()


def with_aiohttp(url, connect, read):
    import aiohttp

    async def post():
        timeout = aiohttp.ClientTimeout(sock_connect=connect, sock_read=read)
        async with aiohttp.ClientSession(timeout=timeout, raise_for_status=True) as session, session.post(url) as reply:
            await reply.read()

    asyncio.run(post())


def with_urllib(url, connect, read):
    try:
        with urllib.request.build_opener().open(url, b"", min(connect, read)) as reply:
            reply.read()
    except urllib.error.HTTPError as error:
        error.close()
        raise


def with_botocore(url, connect, read):
    import botocore.config
    import botocore.session

    config = botocore.config.Config(connect_timeout=connect, read_timeout=read, retries={"total_max_attempts": 1})
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    client = botocore.session.Session().create_client("sqs", "us-east-1", endpoint_url=url, config=config, **keys)
    with closing(client):
        client.send_message(QueueUrl=url, MessageBody="pay")


def with_stripe(url, connect, read):
    import stripe

    with closing(stripe.RequestsClient(timeout=(connect, read))) as http:
        client = stripe.StripeClient("sk_test", base_addresses={"api": url}, http_client=http, max_network_retries=0)
        client.v1.payment_intents.create({"amount": 500, "currency": "eur"})


CLIENTS = {
    "httpx": partial(with_httpx, "httpx"),
    "httpx2": partial(with_httpx, "httpx2"),
    "async_httpx": with_async_httpx,
    "requests": with_requests,
    "aiohttp": with_aiohttp,
    "urllib": with_urllib,
    "botocore": with_botocore,
    "stripe": with_stripe,
}
LOST = ("silent", "reset", "closed", "truncated", "truncated_chunk", "502", "504")
UNSENT = ("refused", "unaccepted")


@pytest.fixture(autouse=True)
def no_proxy(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setenv("NO_PROXY", "*")


def post(client, fault):
    with serve(fault) as port:
        connect = SHORT if fault == "unaccepted" else LONG
        CLIENTS[client](f"http://127.0.0.1:{port}", connect, SHORT if fault == "silent" else LONG)


def is_in_doubt(function, *arguments):
    return shows_lost_response(raised_by(function, *arguments))


def raised_by(function, *arguments):
    try:
        function(*arguments)
    except Exception as error:
        assert not isinstance(error, (TypeError, AttributeError, ImportError))  # noqa: PT017 - a mistake in the test
        return error
    raise AssertionError("the request succeeded")


@pytest.mark.parametrize("fault", [*LOST, *UNSENT, "402", "429", "503"])
@pytest.mark.parametrize("client", CLIENTS)
def test_http_clients(client, fault):
    may_have_retried = fault in UNSENT and client in ("botocore", "stripe")
    assert is_in_doubt(post, client, fault) == (fault in LOST or may_have_retried)


@pytest.mark.parametrize("fault", ["520", "524"])
@pytest.mark.parametrize("client", ["httpx", "urllib", "stripe"])
def test_the_gateway_statuses_of_cloudflare(client, fault):
    assert is_in_doubt(post, client, fault)


@pytest.mark.parametrize("fault", ["refused", "closed", "503"])
@pytest.mark.parametrize("client", CLIENTS)
def test_only_a_failure_to_connect_rules_out_an_effect(client, fault):
    is_ruled_out = fault == "refused" and client not in ("botocore", "stripe")
    assert rules_out_effect(raised_by(post, client, fault)) == is_ruled_out


def test_wrappers_rule_out_an_effect_only_if_all_their_causes_do():
    def fall_back():
        try:
            post("urllib", "refused")
        except OSError:
            post("urllib", "402")

    refused = raised_by(post, "urllib", "refused")
    wrapper = ValueError()
    wrapper.__cause__ = refused
    assert rules_out_effect(ExceptionGroup("both", [graft.NoEffect(), wrapper]))
    assert not rules_out_effect(ExceptionGroup("both", [ValueError(), refused]))
    assert not rules_out_effect(raised_by(fall_back))


@pytest.mark.parametrize("fault", ["silent", "reset", "closed", "rejected", *UNSENT])
def test_smtplib(fault):
    def send():
        timeout = SHORT if fault == "unaccepted" else LONG
        with serve(fault, Smtp) as port, closing(smtplib.SMTP("127.0.0.1", port, "test", timeout)) as client:
            client.sock.settimeout(SHORT if fault == "silent" else LONG)
            client.sendmail("a@example.com", "b@example.com", "Hello")

    assert is_in_doubt(send) == (fault in LOST)


@pytest.mark.parametrize("client", ["httpx", "requests", "aiohttp", "urllib"])
def test_a_failure_to_connect_does_not_hide_an_earlier_request(client):
    def post_twice():
        try:
            post(client, "closed")
        except Exception:
            post(client, "refused")

    assert is_in_doubt(post_twice)


@pytest.mark.parametrize(
    ("fault", "wrap", "expected"),
    [
        ("closed", ValueError, True),
        ("refused", ValueError, False),
        ("closed", graft.NoEffect, False),
        ("402", graft.OutcomeUnknown, True),
        ("closed", lambda error: ExceptionGroup("both", [graft.NoEffect(), error]), True),
    ],
)
def test_wrapped_and_declared_errors(fault, wrap, expected):
    def task():
        try:
            post("urllib", fault)
        except Exception as error:
            raise wrap(error) from None

    assert is_in_doubt(task) == expected


def test_cycles_and_faulty_properties_are_harmless():
    class Faulty(Exception):
        response = property(lambda self: 1 / 0)

    error = Faulty()
    error.__cause__ = error
    assert not shows_lost_response(error)


@pytest.mark.parametrize("client", ["httpx", "httpx2", "async_httpx", "requests", "aiohttp", "urllib"])
def test_a_failure_to_connect_after_a_redirect_is_in_doubt(client, monkeypatch):
    with serve("refused") as port:
        reply = b"HTTP/1.1 303 See Other\r\nLocation: http://127.0.0.1:%d/\r\nContent-Length: 0\r\n\r\n" % port
        monkeypatch.setitem(REPLIES, "redirect", reply)
        assert is_in_doubt(post, client, "redirect")
