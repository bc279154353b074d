"""The Redis protocol and state, between redis-py and a real server. The test controls the clock and the crashes."""

import os
import socket
import threading
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
import redis

from graft.errors import UsageError
from graft.sim.services.links import Link, Traffic, Verdict
from graft.sim.services.redis.protocol import RedisProtocol
from graft.sim.services.redis.server import provide_server
from graft.sim.services.redis.state import open_database
from tests.support.programs import find_program
from tests.support.waiting import pause_sync, until_sync

pytestmark = pytest.mark.slow

START = 1_800_000_000


class FakeTask:
    """The sender of every request. `verdicts` holds the crashes, by the number of the effect."""

    def __init__(self):
        self.now = START
        self.is_dead = False
        self.effects = []
        self.verdicts = {}
        self.unsupported = []
        self.on_wait = lambda: None

    def announce(self, text):
        if self.is_dead:
            return Verdict.CRASH_BEFORE
        self.effects.append(text.removeprefix("sends ").removesuffix(" to REDIS_URL"))
        verdict = self.verdicts.get(len(self.effects), Verdict.PROCEED)
        self.is_dead = verdict is not Verdict.PROCEED
        return verdict

    def wait(self, link, seconds):
        self.now += seconds
        self.on_wait()
        return True

    def receive(self, link):
        pass

    def pause(self, link, kind):
        pass

    def refuse(self):
        return True

    def give_up(self, reason, hint):
        self.unsupported.append(reason)


@pytest.fixture(scope="module")
def launcher(tmp_path_factory):
    with ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PATH", str(Path(find_program("redis-server", "redis")).parent), prepend=os.pathsep)
            path = stack.enter_context(provide_server(tmp_path_factory.getbasetemp()))
        yield path


@pytest.fixture(scope="module")
def shared_database(launcher):
    with closing(open_database("REDIS_URL", launcher)) as database:
        yield database


@pytest.fixture
def database(shared_database):
    shared_database.reset()
    return shared_database


@pytest.fixture
def task():
    return FakeTask()


@pytest.fixture(params=[pytest.param(2, marks=pytest.mark.release), 3])
def connect(request, database, task):
    """Return a function that opens a client with one connection, in either version of the protocol."""
    traffic = Traffic()
    traffic.is_in_run = True
    traffic.now = lambda: task.now
    traffic.find_sender = lambda link: task

    def serve(listener):
        with listener, listener.accept()[0] as client, socket.socket(socket.AF_UNIX) as upstream:
            upstream.connect(database.upstream)
            with suppress(EOFError, OSError):
                RedisProtocol(Link(traffic, "REDIS_URL", client, upstream), database).serve()

    def connect():
        listener = socket.create_server(("127.0.0.1", 0))
        url = database.url(*listener.getsockname())
        thread = threading.Thread(target=serve, args=[listener], daemon=True)
        thread.start()
        stack.callback(thread.join)
        options = {"protocol": request.param, "decode_responses": True, "socket_timeout": None}
        client = stack.enter_context(redis.Redis.from_url(url, **options))
        client.ping()
        return client

    with ExitStack() as stack:
        yield connect


@pytest.fixture
def client(connect):
    return connect()


def values(database):
    return {name.removeprefix("REDIS_URL"): table.records() for name, table in database.tables().items()}


# Crash points


def test_only_writes_are_effects(client, task):
    client.set("a", 1)
    client.get("a")
    client.pipeline(transaction=False).incr("a").get("a").rpush("b", 1).execute()
    client.pipeline().incr("a").get("a").rpush("b", 1).execute()
    client.pipeline().get("a").execute()
    client.publish("news", "hello")
    client.eval("return 1", 0)
    client.eval_ro("return 1", 0)
    client.xgroup_create("events", "workers", mkstream=True)
    assert task.effects == ["SET", "INCRBY", "RPUSH", "EXEC (INCRBY, RPUSH)", "PUBLISH", "EVAL", "XGROUP CREATE"]


def test_a_script_is_one_effect_whether_or_not_it_must_be_loaded(client, task):
    client.script_flush()
    script = client.register_script("return redis.call('incrby', KEYS[1], #ARGV)")
    assert [script(["a"], [7, 7]), script(["a"], [7])] == [2, 3]
    assert task.effects == ["EVALSHA", "EVALSHA"]


@pytest.mark.parametrize(
    ("is_transaction", "effect", "verdict", "expected"),
    [
        (False, 2, Verdict.CRASH_BEFORE, ["a"]),
        (False, 2, Verdict.CRASH_AFTER, ["a", "b"]),
        (True, 1, Verdict.CRASH_BEFORE, []),
        (True, 1, Verdict.CRASH_AFTER, ["a", "b", "c"]),
    ],
)
def test_a_crash_stops_later_commands_but_keeps_the_connection(client, task, is_transaction, effect, verdict, expected):
    task.verdicts[effect] = verdict
    with pytest.raises(redis.ResponseError, match="crashed"):
        client.pipeline(is_transaction).set("a", 1).set("b", 1).set("c", 1).execute()
    with pytest.raises(redis.ResponseError, match="crashed"):
        client.flushall()
    task.is_dead = False
    assert client.keys() == expected


def test_watch_sees_another_write_and_an_expiry(connect, task):
    client = connect()
    other = connect()
    for disturb in (lambda: other.incr("a"), lambda: setattr(task, "now", task.now + 60)):
        client.set("a", 1, ex=60)
        with client.pipeline() as pipeline:
            pipeline.watch("a")
            disturb()
            pipeline.multi()
            with pytest.raises(redis.WatchError):
                pipeline.set("b", 1).execute()


@pytest.mark.release
def test_a_pipeline_may_exceed_the_buffers_of_the_sockets(client):
    pipeline = client.pipeline(transaction=False)
    for _ in range(20):
        pipeline.echo("x" * 1_000_000)
    assert sum(map(len, pipeline.execute())) == 20_000_000


# Virtual time

LIBRARY = """#!lua name=leases
redis.register_function('lease', function(keys, args) return redis.call('SET', keys[1], #args, 'EX', args[1]) end)
redis.register_function{function_name='ok', callback=function() return redis.status_reply('OK') end}
"""
EXPIRIES = {
    "SET": lambda client: client.set("a", 1, ex=60),
    "SET PXAT": lambda client: client.set("a", 1, pxat=(START + 60) * 1000),
    "PSETEX": lambda client: client.execute_command("PSETEX", "a", 60_000, 1),
    "GETEX": lambda client: client.getex("a", px=60_000),
    "EXPIRE": lambda client: client.expire("a", 60, nx=True),
    "EXPIREAT": lambda client: client.expireat("a", START + 60),
    "RESTORE": lambda client: client.restore("a", 60_000, client.dump("a"), replace=True),
    "MULTI": lambda client: client.pipeline().expire("a", 60).execute(),
    "RENAME": lambda client: (client.set("b", 1, ex=60), client.rename("b", "a")),
    "script": lambda client: client.eval("#!lua\nreturn redis.call('expire', KEYS[1], 30 * 2)", 1, "a"),
    "function": lambda client: (
        client.function_load(LIBRARY),
        client.fcall("lease", 1, "a", 60),
        client.fcall("ok", 0),
    ),
}


def test_keys_expire_in_virtual_time(client, database, task):
    for name, set_expiry in EXPIRIES.items():
        database.reset()
        task.now = START
        client.set("a", 1)
        set_expiry(client)
        task.now += 59.5
        assert (name, client.pttl("a"), client.expiretime("a"), client.get("a")) == (name, 500, START + 60, "1")
        task.now += 0.5
        assert (name, client.ttl("a"), client.get("a")) == (name, -2, None)


def test_real_time_expires_nothing(client):
    client.set("a", 1, px=1)
    pause_sync(0.02)
    assert client.pttl("a") == 1


def test_a_past_deadline_deletes_and_an_invalid_one_is_an_error(client):
    client.set("a", 1)
    client.expireat("a", START - 1)
    assert not client.exists("a")
    for value in (0, "soon"):
        with pytest.raises(redis.ResponseError, match=r"invalid expire time|not an integer"):
            client.execute_command("SET", "a", 1, "EX", value)


def test_a_lock_is_extended_and_expires(client, task):
    lock = client.lock("lock", timeout=10)
    assert lock.acquire()
    task.now += 9
    lock.extend(5)
    assert client.ttl("lock") == 6
    task.now += 6
    with pytest.raises(redis.exceptions.LockNotOwnedError):
        lock.release()


def test_the_time_and_the_ids_of_streams_are_virtual(client, task):
    assert client.time() == (START, 0)
    assert client.eval("return redis.call('TIME')[1]", 0) == str(START)
    assert client.xadd("events", {"a": "*"}, maxlen=5) == f"{START}000-0"
    client.xadd("events", {"a": "*"}, id=f"{START}500-0")
    assert client.xadd("events", {"a": "*"}) == f"{START}500-1"


def test_a_clock_that_is_set_back_does_not_extend_a_lease(client, task):
    client.set("a", 1, ex=60)
    task.now -= 86_400
    assert client.ttl("a") == 60
    task.now += 60
    assert not client.exists("a")


def test_errors_in_scripts_keep_their_meaning(client):
    client.set("a", "text")
    assert "WRONGTYPE" in client.eval("return redis.pcall('smembers', 'a').err", 0)
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        client.eval("redis.call('lpush', 'a', 1) return 1", 0)
    with pytest.raises(redis.ResponseError, match="user_script:2"):
        client.eval("local a\nreturn a.b", 0)


def test_replies_do_not_depend_on_the_order_of_a_hash_table(client):
    names = [f"name{number:02}" for number in range(40)]
    client.mset(dict.fromkeys(names, 1))
    assert list(client.scan_iter(count=3)) == client.keys() == names
    client.sadd("set", *names)
    assert client.smembers("set") == set(names)
    assert list(client.sscan_iter("set")) == client.eval("return redis.call('smembers', 'set')", 0) == names
    assert (client.spop("set"), set(client.spop("set", 2)), client.spop("none")) == (names[0], {*names[1:3]}, None)


# Blocking


def test_a_blocking_command_times_out_in_virtual_time(client, task):
    assert client.blpop("jobs", 600) is None
    assert not client.xread({"events": "$"}, block=5000)
    assert task.now == pytest.approx(START + 605)
    with pytest.raises(redis.ResponseError, match="BRPOP waits forever"):
        client.brpop("jobs")


def test_a_blocking_command_gets_what_another_client_adds(connect, task):
    client = connect()
    other = connect()
    task.on_wait = lambda: task.now > START + 5 and other.rpush("jobs", "first")
    assert list(client.blpop("jobs")) == ["jobs", "first"]
    client.xadd("events", {"age": "old"})
    task.on_wait = lambda: other.xadd("events", {"age": "new"})
    assert "old" not in (reply := str(client.xread({"events": "$"}, block=0)))
    assert "new" in reply


@pytest.mark.parametrize(
    "command", ["SUBSCRIBE news", "SHUTDOWN", "CONFIG SET hz 1", "XAUTOCLAIM events workers me 60000 0"]
)
def test_unsupported_commands_are_refused(client, task, command):
    with pytest.raises(redis.ResponseError, match=f"does not support {command.split()[0]}"):
        client.execute_command(*command.split())
    assert len(task.unsupported) == 1
    assert client.ping()


# State


def test_each_type_is_read_by_its_meaning(client, database, task):
    client.set("string", b"\xff")
    client.hset("hash", mapping={"b": 2, "a": 1})
    client.rpush("list", "b", "a")
    client.sadd("set", "b", "a")
    client.zadd("zset", {"a": 1.5})
    client.xadd("stream", {"a": 1})
    client.set("lock", 1, ex=60)
    client.set("expired", 1, ex=1)
    client.publish("news", "hello")
    client.eval("redis.call('publish', 'news', 'hello')", 0)
    client.select(1)
    client.set("string", 1)
    task.now += 1
    assert values(database) == {
        ":string": [{"value": "\\xff"}],
        ":hash": [{"field": "a", "value": "1"}, {"field": "b", "value": "2"}],
        ":list": [{"value": "b"}, {"value": "a"}],
        ":set": [{"member": "a"}, {"member": "b"}],
        ":zset": [{"member": "a", "score": 1.5}],
        ":stream": [{"fields": {"a": "1"}}],
        ":lock": [{"value": "1"}],
        "/1:string": [{"value": "1"}],
        "/channels:news": [{"value": "hello"}, {"value": "hello"}],
    }
    snapshot = database.snapshot()
    assert database.tables().keys() - snapshot.keys() == {"REDIS_URL:lock"}
    assert snapshot["REDIS_URL/channels:news"].items == {"'hello'": 1}


def test_a_reset_returns_to_the_marked_state(client, database, task):
    client.set("imported", 1, ex=60)
    database.mark()
    try:
        client.incr("imported")
        client.set("written", 1)
        client.publish("news", "hello")
        client.function_load(LIBRARY)
        database.reset()
        assert values(database) == {":imported": [{"value": "1"}]}
        assert not client.function_list()
        task.now += 60
        assert not client.exists("imported")
    finally:
        client.flushall()
        client.function_flush()
        database.mark()


def test_each_database_has_a_server_until_it_is_closed(launcher, database):
    with closing(open_database("CACHE_URL", launcher)) as other:
        assert other.upstream != database.upstream

    def is_stopped():
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(other.upstream) != 0

    until_sync(is_stopped)


def test_a_missing_or_broken_program_is_explained(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(UsageError, match="neither `redis-server` nor `valkey-server`"), provide_server(tmp_path):
        pass
    (tmp_path / "valkey-server").write_text("#!/bin/sh\necho Bad directive")
    (tmp_path / "valkey-server").chmod(0o755)
    with provide_server(tmp_path) as launcher, pytest.raises(UsageError, match="did not start: Bad directive"):
        open_database("REDIS_URL", launcher)
