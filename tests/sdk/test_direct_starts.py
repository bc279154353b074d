"""Starts travel from the caller's own thread or event loop, and an awaited result comes back on the same stream."""

import asyncio
import gc
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import pytest
import trio
import trio.testing
from attrs import evolve

import graft
from graft.errors import Denied, GraftError, Rejected, RunConflict, Unreachable
from graft.member.embedded.socket_server import SingleMember
from graft.sdk.client_threads import client_threads
from graft.sdk.direct.routes import routes
from graft.sdk.direct.sending import Sender
from graft.sdk.processes import engines
from graft.security.certs import generate_dev_certificates
from graft.security.tls import ServerSecurity
from graft.transport.connections import CLIENT_SOCKETS
from graft.transport.health import Health
from graft.transport.proto import graft_pb2 as pb
from graft.transport.server import Server
from graft.transport.statuses import encode_error
from tests.apps.harness import release_directory
from tests.support.background import background_server
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync

pytestmark = pytest.mark.slow


async def echo(value=None):
    return value


def refuse(*args, **kwargs):
    raise AssertionError("a start needs no session")


def open_sockets():
    return {sock for sock in CLIENT_SOCKETS if sock.fileno() >= 0}


def run_blocking(flow, params, **options):
    return graft.start(flow, params, **options)


def run_asyncio(flow, params, **options):
    return asyncio.run(graft.astart(flow, params, **options))


def run_trio(flow, params, **options):
    return trio.run(partial(graft.astart, flow, params, **options))


each_driver = pytest.mark.parametrize("start", [run_blocking, run_asyncio, run_trio])


class Member:
    """A server whose handling of streamed starts a test can replace. It records the requests and their connections."""

    def __init__(self):
        self.address = ""
        self.requests = []
        self.peers = set()
        self.intercept = None

    def wrap(self, name, handler):
        async def start(request, caller):
            self.requests.append(request)
            self.peers.add(caller.address)
            proceed = partial(handler, request, caller)
            return await (proceed() if self.intercept is None else self.intercept(request, proceed))

        return start if name == "StartMany" else handler

    def intercept_once(self, intercept):
        async def once(request, proceed):
            self.intercept = None
            return await intercept(request, proceed)

        self.intercept = once

    def flow(self, **options):
        return graft.App("shop", server=self.address, **options).flow(echo)


@pytest.fixture
def serve(tmp_path_factory, monkeypatch):
    monkeypatch.setattr("graft.sdk.direct.sending.CALL_SECONDS", DEFAULT_TIMEOUT_SECONDS)
    before = open_sockets()
    with ExitStack() as stack:

        def serve(**options):
            member = Member()
            member.address = stack.enter_context(
                background_server(tmp_path_factory.mktemp("member"), wrap=member.wrap, **options)
            )
            return member

        try:
            yield serve
        finally:
            graft.shutdown()
    assert open_sockets() <= before


@pytest.fixture
def member(serve):
    return serve()


@pytest.fixture
def no_session(monkeypatch):
    monkeypatch.setattr(client_threads, "submit", refuse)
    monkeypatch.setattr(engines, "submit", refuse)


@pytest.fixture
def servers(monkeypatch):
    """Return the list of the servers that the test starts afterwards."""
    started = []
    start = Server.start
    monkeypatch.setattr(Server, "start", lambda self, nursery: (started.append(self), start(self, nursery)))
    return started


def disconnect(server):
    for connection in server.connections:
        connection.transport.abort()


@pytest.fixture
def constant(tmp_path, monkeypatch):
    """Return a flow that a server runs by itself, and make its callers wait on the stream for as long as it takes."""
    monkeypatch.setattr("graft.sdk.direct.sending.OUTCOME_SECONDS", DEFAULT_TIMEOUT_SECONDS)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "constant.toml").write_text(
        'graft = 1\n[outputs]\nanswer = "${ 6 * 7 }"\n[nodes.wait]\nsleep = "1ms"\n'
    )
    return "constant.toml"


def test_threads_and_loops_use_one_connection_in_turn_and_send_the_plan_once(member, no_session):
    flow = member.flow(namespace="team")
    options = {"priority": -3, "tenant": "acme", "delay": "1h"}
    with ThreadPoolExecutor(1) as pool:
        runs = [pool.submit(run_blocking, flow, {}, **options).result()]
    runs += [start(flow, {}, **options) for start in (run_blocking, run_asyncio, run_trio)]
    assert [run.created for run in runs] == [True] * 4
    assert len(member.peers) == 1
    assert [bool(request.plan) for request in member.requests] == [True, False, False, False]
    assert {(request.priority, request.tenant, request.delay_ms) for request in member.requests} == {
        (-3, "acme", 3_600_000)
    }


def test_a_start_keeps_to_its_namespace(member):
    run = graft.start(member.flow(), namespace="team", id="a")
    assert graft.get_run(run.id, member.flow(), namespace="team").id == "a"
    assert graft.start(member.flow(), id="a").created is True


def start_in_threads(flow, options):
    with ThreadPoolExecutor(len(options)) as pool:
        futures = [pool.submit(graft.start, flow, **one) for one in options]
        return [future.exception() or future.result() for future in futures]


def start_in_asyncio(flow, options):
    async def main():
        return await asyncio.gather(*(graft.astart(flow, **one) for one in options), return_exceptions=True)

    return asyncio.run(main())


def start_in_trio(flow, options):
    results = {}

    async def start(index):
        try:
            results[index] = await graft.astart(flow, **options[index])
        except GraftError as error:
            results[index] = error

    async def main():
        async with trio.open_nursery() as nursery:
            for index in range(len(options)):
                nursery.start_soon(start, index)

    trio.run(main)
    return [results[index] for index in range(len(options))]


each_crowd = pytest.mark.parametrize("start_all", [start_in_threads, start_in_asyncio, start_in_trio])


@each_crowd
def test_concurrent_callers_share_a_stream_and_resend_when_it_is_lost(servers, member, no_session, start_all):
    gate = trio.Event()

    async def lose_all_replies(request, proceed):
        await proceed()
        if len(member.requests) == 30:
            member.intercept = None
            disconnect(servers[0])
        await gate.wait()

    member.intercept = lose_all_replies
    runs = start_all(member.flow(), [{"id": f"run-{index}"} for index in range(30)])
    assert [(run.id, run.created) for run in runs] == [(f"run-{index}", True) for index in range(30)]
    assert len(member.requests) == 60


@each_crowd
def test_concurrent_starts_with_one_id_each_get_their_own_reply(member, no_session, start_all):
    values = [index % 2 for index in range(10)]
    runs = start_all(member.flow(), [{"id": "same", "params": {"value": value}} for value in values])
    (winner,) = [value for value, run in zip(values, runs, strict=True) if getattr(run, "created", False)]
    assert [isinstance(run, RunConflict) for run in runs] == [value != winner for value in values]


@each_driver
@pytest.mark.parametrize("options", [{}, {"id": "a"}, {"alias": "a"}])
def test_a_start_whose_reply_is_lost_is_one_run_that_counts_as_created(servers, member, start, options):
    async def lose_reply(request, proceed):
        await proceed()
        disconnect(servers[0])
        await trio.sleep_forever()

    member.intercept_once(lose_reply)
    run = start(member.flow(), {}, **options)
    assert run.created is True
    assert [request.run_id for request in member.requests] == [run.id] * 2


@pytest.mark.parametrize("failure", ["refused", "not_leader", "silent"])
def test_a_start_fails_over_and_later_ones_stay_with_the_new_member(serve, no_session, monkeypatch, failure):
    first = serve()
    second = serve()

    async def fail(request, proceed):
        if failure == "silent":
            monkeypatch.setattr("graft.sdk.direct.sending.CALL_SECONDS", DEFAULT_TIMEOUT_SECONDS)
            await trio.sleep_forever()
        return pb.StartReply(run_id=request.run_id, error=encode_error(Rejected("no", reason="not_leader")))

    first.intercept = fail
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}" if failure == "refused" else first.address
        flow = graft.App("shop", server=[address, second.address]).flow(echo)
        if failure == "silent":
            first.intercept = None
            graft.start(flow)
            first.intercept = fail
            monkeypatch.setattr("graft.sdk.direct.sending.CALL_SECONDS", 0.5)
        runs = [graft.start(flow).id for _ in range(2)]
    assert list(dict.fromkeys(request.run_id for request in second.requests)) == runs


def test_a_connection_that_the_member_has_closed_while_idle_is_no_reason_to_fail_over(servers, serve, no_session):
    first = serve()
    second = serve()
    tokens = []

    async def note_token(request, proceed):
        tokens.append(trio.lowlevel.current_trio_token())
        return await proceed()

    first.intercept = note_token
    flow = graft.App("shop", server=[first.address, second.address]).flow(echo)
    graft.start(flow)
    trio.from_thread.run_sync(disconnect, servers[0], trio_token=tokens[0])
    graft.start(flow)
    assert (len(first.requests), len(second.requests)) == (2, 0)


def test_a_healthy_member_is_preferred_if_there_are_regions(servers, serve, no_session, monkeypatch):
    monkeypatch.setattr("graft.sdk.direct.selection.PROBE_TIMEOUT_SECONDS", DEFAULT_TIMEOUT_SECONDS)
    leaders = iter([bool, lambda: True])
    monkeypatch.setattr(
        "graft.transport.server.Health", lambda: Health(has_region=lambda: True, has_leader=next(leaders))
    )
    first = serve()
    second = serve()
    graft.start(graft.App("shop", server=[first.address, second.address]).flow(echo))
    assert (len(first.requests), len(second.requests)) == (0, 1)


def test_a_member_that_has_forgotten_the_plan_gets_it_again(member, no_session):
    async def forget(request, proceed):
        return pb.StartReply(run_id=request.run_id, error=encode_error(Rejected("no", reason="unknown_plan")))

    flow = member.flow()
    graft.start(flow)
    member.intercept_once(forget)
    graft.start(flow)
    assert [bool(request.plan) for request in member.requests] == [True, False, True]


def test_a_server_below_the_floor_gets_no_start(member, no_session, monkeypatch):
    status = SingleMember.status

    async def older_status(self):
        return evolve(await status(self), cluster_version=17, graft_version="0.8.0")

    monkeypatch.setattr(SingleMember, "status", older_status)
    with pytest.raises(Rejected, match=r"runs Graft 0\.8\.0, but this client needs"):
        graft.start(member.flow())
    assert not member.requests


def test_a_start_gets_a_second_connection_when_its_only_one_goes_silent(member, no_session, monkeypatch):
    flow = member.flow()
    graft.start(flow)
    monkeypatch.setattr("graft.sdk.direct.sending.RETRY_SECONDS", 0)
    monkeypatch.setattr("graft.sdk.direct.sending.CALL_SECONDS", 0.2)

    async def stay_silent(request, proceed):
        await trio.sleep_forever()

    def pause_after(sender, error, stream, original=Sender._pause_after):
        until_sync(lambda: member.intercept is None)
        monkeypatch.setattr("graft.sdk.direct.sending.CALL_SECONDS", DEFAULT_TIMEOUT_SECONDS)
        return original(sender, error, stream)

    monkeypatch.setattr(Sender, "_pause_after", pause_after)
    member.intercept_once(stay_silent)
    assert graft.start(flow).created
    assert len(member.peers) == 2


def test_connect_timeout_does_not_end_a_slow_start_on_a_member_that_responds(member, no_session, monkeypatch):
    monkeypatch.setattr("graft.sdk.direct.sending.PROBES_PER_TIMEOUT", 1000 * DEFAULT_TIMEOUT_SECONDS)
    flow = member.flow(connect_timeout=DEFAULT_TIMEOUT_SECONDS)

    async def wait_for_probe(request, proceed):
        (route,) = routes._routes.values()
        while route.responded_at < 0:  # noqa: ASYNC110
            await trio.lowlevel.checkpoint()
        return await proceed()

    graft.shutdown()
    member.intercept = wait_for_probe
    assert graft.start(flow).created


@each_driver
def test_a_start_that_exceeds_the_windows_and_one_that_exceeds_an_entry_arrive(member, start):
    for size in (900_000, 5_000_000):
        assert start(member.flow(), {"value": "x" * size}).created


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    return generate_dev_certificates(tmp_path_factory.mktemp("certificates"), "demo", ["a"])


def use_identity(monkeypatch, files, authority):
    for name, path in (("CERT", files.certificate), ("KEY", files.key), ("CA", authority)):
        monkeypatch.setenv(f"GRAFT_TLS_{name}", str(path))


@each_driver
def test_a_start_presents_its_certificate(serve, certificates, no_session, monkeypatch, start):
    member = serve(security=ServerSecurity(certificates.members["a"], "demo"))
    member.address = member.address.replace("127.0.0.1", "localhost")
    authority = certificates.members["a"].authority
    use_identity(monkeypatch, certificates.clients["author"], authority)
    assert start(member.flow(), {"value": "x" * 100}).created
    use_identity(monkeypatch, certificates.clients["viewer"], authority)
    with pytest.raises(Denied, match="may not call"):
        start(member.flow(), {})


@pytest.mark.parametrize(
    ("stranger", "text"),
    [("client", "do not trust your certificate"), ("server", "is not trusted"), ("cluster", "rejected your certif")],
)
def test_a_certificate_that_is_refused_is_explained(serve, certificates, monkeypatch, tmp_path, stranger, text):
    other = generate_dev_certificates(tmp_path, "demo", ["a"]).clients["author"]
    own = certificates.clients["author"]
    member = serve(security=ServerSecurity(certificates.members["a"], "other" if stranger == "cluster" else "demo"))
    use_identity(
        monkeypatch, other if stranger == "client" else own, (other if stranger == "server" else own).authority
    )
    with pytest.raises(Unreachable, match=text) as caught:
        graft.start(member.flow())
    assert caught.value.sent is False


def test_an_event_loop_keeps_running_during_a_lookup(member, monkeypatch):
    look_up = socket.getaddrinfo
    is_looking_up = threading.Event()
    has_run = threading.Event()

    def slow_look_up(host, port, family, kind, protocol, flags):
        if not flags & socket.AI_NUMERICHOST:
            is_looking_up.set()
            assert has_run.wait(DEFAULT_TIMEOUT_SECONDS)
        return look_up(host, port, family, kind, protocol, flags)

    async def main():
        task = asyncio.create_task(graft.astart(member.flow()))
        await asyncio.to_thread(is_looking_up.wait, DEFAULT_TIMEOUT_SECONDS)
        has_run.set()
        await task

    monkeypatch.setattr(socket, "getaddrinfo", slow_look_up)
    member.address = member.address.replace("127.0.0.1", "localhost")
    asyncio.run(main())


def hold(member):
    """Make the member sit on the next start, and return the event that reports its arrival."""
    arrived = threading.Event()

    async def never(request, proceed):
        arrived.set()
        await trio.sleep_forever()

    member.intercept_once(never)
    return arrived


def test_another_task_takes_over_from_a_cancelled_reader(member, no_session):
    arrived = hold(member)

    async def main():
        reader = asyncio.create_task(graft.astart(member.flow(), id="held"))
        await asyncio.to_thread(arrived.wait, DEFAULT_TIMEOUT_SECONDS)
        follower = asyncio.create_task(graft.astart(member.flow()))
        asyncio.get_running_loop().call_soon(reader.cancel)
        return await follower

    assert asyncio.run(main()).created


def test_a_cancelled_run_is_cancelled_even_if_its_start_was_not_acknowledged(member):
    arrived = hold(member)

    async def main():
        task = asyncio.create_task(graft.arun(member.flow()))
        await asyncio.to_thread(arrived.wait, DEFAULT_TIMEOUT_SECONDS)
        task.cancel()
        await asyncio.wait([task])

    asyncio.run(main())
    run = graft.start(member.flow(), id=member.requests[0].run_id)  # This is the held start, arriving late.
    until_sync(lambda: run.status() == "cancelled")


def test_a_signal_handler_can_start_a_run_during_a_start_and_then_interrupt_it(member, no_session):
    flow = member.flow()
    runs = []

    def handle(number, frame):
        runs.append(graft.start(flow))
        raise KeyboardInterrupt

    async def interrupt(request, proceed):
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        await trio.sleep_forever()

    member.intercept_once(interrupt)
    previous = signal.signal(signal.SIGUSR1, handle)
    try:
        with pytest.raises(KeyboardInterrupt):
            graft.start(flow)
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert runs[0].created
    assert graft.start(flow).created


def test_greenlets_share_a_connection_if_their_waits_are_patched_after_the_import(member, no_session, monkeypatch):
    greenlet = pytest.importorskip("greenlet")
    flow = member.flow()

    async def switch(*args):
        greenlet.getcurrent().parent.switch()

    def start_all():
        callers = [greenlet.greenlet(partial(graft.start, flow)) for _ in range(5)]

        def resume_all():
            for caller in callers:
                caller.switch()
            return all(caller.dead for caller in callers)

        until_sync(resume_all)

    monkeypatch.setattr("graft.sdk.direct.drivers._Blocking.wait_for", switch)
    monkeypatch.setattr("graft.sdk.direct.drivers._Blocking.sleep", switch)
    with ThreadPoolExecutor() as pool:  # Under gevent, a greenlet is not the main thread.
        pool.submit(start_all).result()
    assert len(member.requests) == 5
    assert len(member.peers) == 1


def test_a_loop_that_is_closed_during_a_start_leaves_no_socket(member, no_session):
    before = open_sockets()
    arrived = hold(member)
    loop = asyncio.new_event_loop()
    loop.set_exception_handler(lambda loop, context: None)  # It would report the unfinished task.
    loop.create_task(graft.astart(member.flow()))  # noqa: RUF006
    loop.run_until_complete(asyncio.to_thread(arrived.wait, DEFAULT_TIMEOUT_SECONDS))
    loop.run_until_complete(loop.shutdown_default_executor())
    loop.close()
    graft.start(member.flow())
    gc.collect()
    assert len(open_sockets() - before) == 1


@pytest.mark.parametrize("is_older", [False, True])
def test_a_result_arrives_on_the_stream_unless_the_member_is_older(member, constant, monkeypatch, is_older):
    methods = []
    submit = client_threads.submit

    def record(endpoint, call, deliver):
        methods.append(call.method)
        return submit(endpoint, call, deliver)

    async def ignore_wait(request, proceed):
        request.ClearField("outcome_seconds")
        return await proceed()

    monkeypatch.setattr(client_threads, "submit", record)
    member.intercept = ignore_wait if is_older else None
    for options in ({}, {"id": "a"}, {"alias": "a"}):
        assert graft.run(constant, server=member.address, **options) == {"answer": 42}
    assert len(member.requests) == 3
    assert methods.count("result") == (3 if is_older else 0)


def test_a_result_is_fetched_if_the_stream_is_lost_after_the_start(servers, member, constant, monkeypatch):
    async def lose(*arguments):
        await trio.testing.wait_all_tasks_blocked()  # The acknowledgement has left by then.
        disconnect(servers[0])
        await trio.sleep_forever()

    monkeypatch.setattr("graft.service.grpc_adapter._outcome_reply", lose)
    assert graft.run(constant, server=member.address) == {"answer": 42}


def test_shutdown_ends_a_wait_on_the_stream(member):
    async def shut_down(request, proceed):
        await trio.to_thread.run_sync(graft.shutdown)
        request.outcome_seconds = 0.001
        return await proceed()

    member.intercept = shut_down
    with pytest.raises(GraftError, match="shut down"):
        graft.run(member.flow())


def test_an_app_in_a_data_directory_needs_no_session_for_a_run(tmp_path, constant, monkeypatch):
    data = tmp_path / ("long" * 30)
    app = graft.App("shop", data=data)
    flow = app.flow(echo)
    try:
        with app, monkeypatch.context() as patch:
            patch.setattr(client_threads, "submit", refuse)
            patch.setattr(engines, "submit", refuse)
            assert graft.run(flow, {"value": [1, "a"]}) == [1, "a"]
            assert graft.run(flow) is None
    finally:
        graft.shutdown()
        release_directory(data)


FORKS = """
import ctypes, os, sys, graft

app = graft.App("shop", server=sys.argv[1])

@app.task
def send() -> None: ...

send.enqueue()
assert not {"trio", "grpclib", "h2", "google.protobuf"} & sys.modules.keys()
for fork in (os.fork, ctypes.PyDLL(None).fork):  # uWSGI calls the second, which runs no hooks.
    if not (child := fork()):
        send.enqueue()
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
    send.enqueue()
"""


@pytest.mark.release
def test_a_fork_opens_its_own_connection_and_an_enqueue_imports_no_grpc(member, tmp_path):
    (tmp_path / "web.py").write_text(FORKS)
    command = [sys.executable, "-Werror", "web.py", member.address]
    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert (process.returncode, process.stderr) == (0, "")
    assert len(member.requests) == 5
    assert len(member.peers) >= 3
