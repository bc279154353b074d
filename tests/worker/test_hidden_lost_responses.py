"""Real SDKs that retry by themselves, and real gRPC and database clients, against local servers that lose responses."""

import asyncio
import socketserver
import struct
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest

from graft.worker.python.lost_responses import rules_out_effect, shows_lost_response
from tests.worker.test_lost_responses import LONG, Http, no_proxy, raised_by, response, serve  # noqa: F401

IN_USE = b'{"error": {"code": "idempotency_key_in_use", "message": "in progress"}}'


def verdict(function, *arguments):
    error = raised_by(function, *arguments)
    if shows_lost_response(error):
        return "in doubt"
    return "ruled out" if rules_out_effect(error) else "ordinary"


# SDKs that retry


class Script(Http):
    """A server whose fault is the list of its replies."""

    def handle(self):
        self.read_request()
        self.wfile.write(self.server.fault.pop(0))


def with_stripe(url):
    import stripe

    with closing(stripe.RequestsClient()) as http:
        http._sleep_time_seconds = lambda *_: 0
        client = stripe.StripeClient("sk_test", base_addresses={"api": url}, http_client=http, max_network_retries=1)
        client.v1.payment_intents.create({"amount": 500, "currency": "eur"})


def with_botocore(url):
    import botocore.config
    import botocore.session

    config = botocore.config.Config(retries={"total_max_attempts": 2})
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    client = botocore.session.Session().create_client("sqs", "us-east-1", endpoint_url=url, config=config, **keys)
    with closing(client):
        client.send_message(QueueUrl=url, MessageBody="pay")


def with_stainless(package, name, url):
    sdk = pytest.importorskip(package)
    with getattr(sdk, name)(api_key="test", base_url=url, max_retries=1) as client:
        client.post("/pay", cast_to=object)


def with_urllib3_retry(url):
    import requests
    import urllib3

    with requests.Session() as session:
        retry = urllib3.Retry(1, allowed_methods=None)
        session.mount("http://", requests.adapters.HTTPAdapter(max_retries=retry))
        session.post(url).raise_for_status()


SDKS = {
    "botocore": with_botocore,
    "openai": partial(with_stainless, "openai", "OpenAI"),
    "anthropic": partial(with_stainless, "anthropic", "Anthropic"),
    "urllib3": with_urllib3_retry,
    "stripe": with_stripe,
}


@pytest.mark.matrix
@pytest.mark.parametrize("sdk", SDKS)
def test_an_error_is_in_doubt_only_after_an_earlier_try(sdk):
    last = response(400)
    if sdk == "stripe":
        last = b"HTTP/1.1 409 No\r\nConnection: close\r\n\r\n" + IN_USE
    with serve([response(400), b"", last], Script) as port:
        verdicts = [verdict(SDKS[sdk], f"http://127.0.0.1:{port}") for _ in range(2)]
    assert verdicts == ["ordinary", "in doubt"]


class LastRequest(Http):
    """A server that stops listening, and then drops its only request."""

    def handle(self):
        self.read_request()
        self.server.socket.shutdown(0)


def test_a_failure_to_connect_in_a_retry_of_urllib3_is_in_doubt():
    with serve("closed", LastRequest) as port:
        assert verdict(with_urllib3_retry, f"http://127.0.0.1:{port}") == "in doubt"


# gRPC


def with_grpc(port, request, timeout=LONG):
    import grpc

    with grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
        channel.unary_unary("/Bank/Pay")(request, timeout=timeout)


def with_async_grpc(port, request, timeout=LONG):
    import grpc

    async def call():
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
            await channel.unary_unary("/Bank/Pay")(request, timeout=timeout)

    asyncio.run(call())


def with_google(*arguments):
    pytest.importorskip("google.api_core.grpc_helpers").wrap_errors(with_grpc)(*arguments)


@pytest.mark.unforked
@pytest.mark.parametrize("client", [with_grpc, with_async_grpc, with_google])
def test_grpc(client):
    import grpc

    is_over = threading.Event()

    def pay(request, context):
        if request == b"invalid":
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "no")
        if request == b"crash":
            server.stop(0)
        is_over.wait()

    handlers = grpc.method_handlers_generic_handler("Bank", {"Pay": grpc.unary_unary_rpc_method_handler(pay)})
    with ThreadPoolExecutor(3) as pool:
        server = grpc.server(pool, [handlers])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            assert verdict(client, port, b"invalid") == "ordinary"
            assert verdict(client, port, b"slow", 0.05) == "in doubt"
            assert verdict(client, port, b"crash") == "in doubt"
        finally:
            is_over.set()
            server.stop(0).wait()
    with serve("refused") as port:
        assert verdict(client, port, b"") == "ruled out"


# Databases


class Postgres(socketserver.StreamRequestHandler):
    """A server that accepts any client, and then drops its first query or reports a deadlock."""

    def send(self, kind, body):
        self.wfile.write(kind + struct.pack("!i", len(body) + 4) + body)

    def receive(self):
        (length,) = struct.unpack("!i", self.rfile.read(4))
        self.rfile.read(length - 4)

    def handle(self):
        self.receive()
        self.send(b"R", bytes(4))
        for setting in (b"client_encoding\0UTF8\0", b"server_version\x0015.0\0", b"DateStyle\0ISO\0"):
            self.send(b"S", setting)
        self.send(b"Z", b"I")
        self.rfile.read(1)
        self.receive()
        if self.server.fault == "rejected":
            self.send(b"E", b"SERROR\0C40P01\0Mdeadlock\0\0")
            self.send(b"Z", b"I")
            self.rfile.read(1)


def with_psycopg(package, port):
    driver = pytest.importorskip(package)
    with closing(driver.connect(f"host=127.0.0.1 port={port} user=test sslmode=disable gssencmode=disable")) as db:
        db.autocommit = True
        db.cursor().execute("COMMIT")


def with_asyncpg(port):
    import asyncpg

    async def commit():
        db = await asyncpg.connect(host="127.0.0.1", port=port, user="test", ssl=False)
        try:
            await db.execute("COMMIT")
        finally:
            db.terminate()

    asyncio.run(commit())


class Redis(socketserver.StreamRequestHandler):
    def handle(self):
        while header := self.rfile.readline():
            words = [self.rfile.readline() for _ in range(2 * int(header[1:]))]
            if not words[1].startswith(b"INCR"):
                self.wfile.write(b"+OK\r\n")
            elif self.server.fault == "rejected":
                self.wfile.write(b"-ERR no\r\n")
            else:
                return


def with_redis(port):
    import redis.backoff
    import redis.retry

    retry = redis.retry.Retry(redis.backoff.NoBackoff(), 1)
    with redis.Redis("127.0.0.1", port, protocol=2, retry=retry) as client:
        client.incr("paid")


class Mongo(socketserver.StreamRequestHandler):
    def handle(self):
        import bson

        while header := self.rfile.read(16):
            length, request, _, opcode = struct.unpack("<4i", header)
            reply = {"ok": 1, "ismaster": True, "minWireVersion": 0, "maxWireVersion": 21}
            if b"insert" in self.rfile.read(length - 16):
                if self.server.fault != "rejected":
                    return
                reply = {"ok": 0, "code": 13, "errmsg": "no"}
            is_message = opcode == 2013
            prefix = bytes(5) if is_message else struct.pack("<iqii", 0, 0, 0, 1)
            body = prefix + bson.encode(reply)
            self.wfile.write(struct.pack("<4i", len(body) + 16, 1, request, opcode if is_message else 1) + body)


def with_pymongo(fault, port):
    pymongo = pytest.importorskip("pymongo")
    timeout_ms = 50 if fault == "refused" else LONG * 1000
    with pymongo.MongoClient("127.0.0.1", port, serverSelectionTimeoutMS=timeout_ms) as client:
        client.shop.payments.insert_one({})


@pytest.mark.parametrize(
    ("fault", "expected"), [("closed", "in doubt"), ("rejected", "ordinary"), ("refused", "ruled out")]
)
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg", "redis", "pymongo"])
def test_database_drivers(driver, fault, expected):
    client, handler = {
        "psycopg": (partial(with_psycopg, "psycopg"), Postgres),
        "psycopg2": (partial(with_psycopg, "psycopg2"), Postgres),
        "asyncpg": (with_asyncpg, Postgres),
        "redis": (with_redis, Redis),
        "pymongo": (partial(with_pymongo, fault), Mongo),
    }[driver]
    with serve(fault, handler) as port:
        assert verdict(client, port) == expected
