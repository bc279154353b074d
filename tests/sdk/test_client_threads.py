"""With a server or an app, the library is an ordinary client in the caller's own process."""

import asyncio
import errno
import pickle
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest
import trio

import graft
from graft.client.streams import open_background_nursery
from graft.errors import GraftError, UnknownRun, Unreachable, UsageError
from graft.platform.interpreter import python_executable
from graft.sdk.call_queue import CallQueue, PendingCall
from graft.sdk.processes import engines
from graft.sdk.reachability import Reachability
from graft.sdk.waiters import BLOCKING
from tests.apps.harness import kill_owner, release_directory
from tests.support.background import background_server
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

FORKING = """
import os, sys, graft

app = graft.App("shop", server=sys.argv[1])

@app.flow
async def order() -> None: ...

first = graft.start(order)
if not (child := os.fork()):
    graft.start(order, id="child")
    first.cancel()
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
assert first.status().startswith("cancel")
graft.start(order)
print(graft.get_run("child", order).id)
"""


async def echo(value=None):
    return value


def is_in_its_own_chain(error, seen=()):
    """Django's test runner and Dask pickle all that an exception refers to, and never finish with a cycle."""
    links = (error.__cause__, error.__context__, *error.args, *getattr(error, "exceptions", ()))
    errors = [link for link in links if isinstance(link, BaseException)]
    return error in seen or any(is_in_its_own_chain(link, (*seen, error)) for link in errors)


def refuse(*args, **kwargs):
    raise AssertionError("the caller does not need this")


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with background_server(tmp_path_factory.mktemp("server")) as address:
        yield address


@pytest.fixture(autouse=True)
def close_connections():
    yield
    graft.shutdown()


def test_a_start_needs_no_process_no_temporary_directory_and_one_trace(server, monkeypatch):
    flow = graft.App("shop", server=server).flow(echo)
    handlers = list(map(signal.getsignal, signal.valid_signals()))
    for name in ("subprocess.Popen.__init__", "os.fork", "os.posix_spawn", "tempfile.gettempdir"):
        monkeypatch.setattr(name, refuse)
    first = graft.start(flow, {"value": bytes(10_000)})

    monkeypatch.setenv("TRACE_ID", "2")
    monkeypatch.setattr("graft.sdk.functions.load_flow", refuse)
    second = asyncio.run(graft.astart(flow, connect_timeout="1m"))
    assert [graft.get_run(run.id, flow).id for run in (first, second)] == [first.id, second.id]
    assert list(map(signal.getsignal, signal.valid_signals())) == handlers


@pytest.mark.release
def test_a_fork_and_its_parent_both_keep_calling(server, tmp_path):
    (tmp_path / "web.py").write_text(FORKING)
    command = [sys.executable, "-Wignore::DeprecationWarning", "web.py", server]
    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert (process.stdout, process.stderr) == ("child\n", "")


def test_shutdown_ends_a_wait_and_the_handle_reconnects(server):
    run = graft.start(graft.App("shop", server=server).flow(echo))
    graft.shutdown()
    before = set(threading.enumerate())
    with ThreadPoolExecutor() as pool:
        result = pool.submit(run.result)
        until_sync(lambda: any(thread.name == "graft client" for thread in set(threading.enumerate()) - before))
        graft.shutdown()
        with pytest.raises(GraftError, match="shut down"):
            result.result()
    with pytest.raises(TimeoutError):
        run.result(0)


@pytest.mark.release
def test_a_local_app_needs_an_engine_process_only_without_an_owner(tmp_path, monkeypatch):
    app = graft.App("shop", data=tmp_path / "data")
    flow = app.flow(echo)
    value = bytes(range(256)) * 20_000
    try:
        with app, monkeypatch.context() as patch:
            patch.setattr(engines, "submit", refuse)
            assert graft.run(flow, {"value": value}, id="a") == value
            run = graft.get_run("a")
            assert graft.get_run("a", server=f"unix:{tmp_path}/data/socket").result() == value
        kill_owner(tmp_path / "data")
        assert run.result() == value
    finally:
        release_directory(tmp_path / "data")


@pytest.mark.release
def test_a_patched_process_uses_an_engine_process_without_a_temporary_directory(server, monkeypatch):
    def missing():
        raise FileNotFoundError

    for name in ("epoll", "kqueue", "poll"):  # gevent removes the first two, and eventlet all three.
        monkeypatch.delattr(select, name, raising=False)
    monkeypatch.setattr(tempfile, "gettempdir", missing)
    flow = graft.App("shop", server=server).flow(echo)
    assert graft.start(flow, {"value": bytes(10_000)}, id="patched").status() != "failed"


def test_children_of_uwsgi_run_python(monkeypatch):
    monkeypatch.setitem(sys.modules, "uwsgi", sys)
    monkeypatch.setattr(sys, "executable", "/usr/bin/uwsgi")
    assert (
        subprocess.check_output([python_executable(), "-c", "import sys; print(sys.prefix)"], text=True).strip()
        == sys.prefix
    )


@pytest.mark.parametrize("is_listening", [False, True])
def test_connect_timeout_bounds_the_wait_for_a_dead_or_silent_server(is_listening):
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        if is_listening:
            listener.listen()
        flow = graft.App("shop", server=f"127.0.0.1:{listener.getsockname()[1]}", connect_timeout="50ms").flow(echo)
        with pytest.raises(Unreachable, match=r"`connect_timeout` of 0\.05 s"):
            graft.start(flow)
        with pytest.raises(Unreachable, match=r"`connect_timeout` of 0\.01 s"):
            graft.get_run("a", flow, connect_timeout=0.01)
        with pytest.raises(UsageError, match="connect_timeout"):
            graft.start(flow, connect_timeout=0)


@pytest.mark.parametrize("is_listening", [False, True])
def test_a_timeout_bounds_the_wait_for_a_dead_or_silent_server(is_listening, monkeypatch):
    monkeypatch.setattr("graft.sdk.reachability.RESPONSE_SECONDS", 0.01)
    monkeypatch.setattr("graft.sdk.direct.sending.RESPONSE_SECONDS", 0.01)
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        if is_listening:
            listener.listen()
        app = graft.App("shop", server=f"127.0.0.1:{listener.getsockname()[1]}")
        run = graft.Run(graft.AsyncRun("a", app.location, None, BLOCKING, is_app=True))
        with_start = partial(graft.request_with_start, app.flow(echo), "ask", id="a", request_id="q")
        for call in (run.result, run.state, partial(run.state, after=0), partial(run.request, "ask"), with_start):
            with pytest.raises(TimeoutError, match="no response within the `timeout`") as caught:
                call(timeout="20ms")
            assert isinstance(caught.value, Unreachable)
            assert not is_in_its_own_chain(caught.value)
    copy = pickle.loads(pickle.dumps(caught.value))
    assert str(copy).endswith("repeat it with the id 'q'")
    assert copy.address == app.location.servers[0]


def test_an_error_is_not_part_of_its_own_context():
    async def fail():
        async with open_background_nursery():
            raise Unreachable("refused", address="a:1")

    with pytest.raises(Unreachable) as caught:
        trio.run(fail)
    assert not is_in_its_own_chain(caught.value)


def test_the_calls_of_a_crashed_event_loop_are_answered():
    def wake():
        raise OSError(errno.EBADF, "Bad file descriptor")

    queue, replies = CallQueue(), []
    queue.put(PendingCall(None, replies.append))
    with suppress(OSError):
        queue.listen(wake)
    queue.fail_remaining(GraftError("crashed"))
    assert [(kind, str(error)) for kind, error, _ in replies] == [("error", "crashed")]


class Outage:
    """A service that is down for a period, and whose client gives up after ten seconds."""

    def __init__(self, start, end):
        self.start = start
        self.end = end

    async def summary(self, run_id="a"):
        if self.start <= trio.current_time() < self.end:
            with trio.move_on_after(10):
                await trio.sleep_forever()
            raise Unreachable("refused", address="a:1")
        raise UnknownRun(run_id)


async def test_connect_timeout_ends_a_wait_only_during_an_outage(autojump_clock, nursery):
    with pytest.raises(Unreachable):
        await Reachability(Outage(100, 200), ["a:1"], nursery).call(trio.sleep_forever, 2)
    assert 101 <= trio.current_time() <= 102


async def test_connect_timeout_can_outlast_the_retries_of_the_client(autojump_clock, nursery):
    service = Outage(0, 30)
    with pytest.raises(UnknownRun):
        await Reachability(service, ["a:1"], nursery).call(service.summary, 60)


@pytest.mark.parametrize(("outage", "seconds", "end"), [(0, 5, 5), (0, 0, 1), (100, 0, 101)])
async def test_a_timeout_interrupts_a_call_only_during_an_outage(autojump_clock, nursery, outage, seconds, end):
    with pytest.raises(TimeoutError):
        await Reachability(Outage(outage, 200), ["a:1"], nursery).call_within(trio.sleep_forever, seconds)
    assert end - 0.25 <= trio.current_time() <= end
