"""Real tasks that use Redis through the proxy."""

import os
import re
import subprocess
import sys
from pathlib import Path
from textwrap import dedent, indent

import psutil
import pytest

from graft.sim.flow.exploration import named_trial
from graft.sim.flow.interfaces import NotSimulated
from graft.sim.flow.world import FlowTrial
from graft.sim.full.imports import confined_imports
from graft.sim.services.servers import provide_servers
from tests.sim.real_flows import simulator_of, small_working_directory  # noqa: F401
from tests.support.forking import graft_command
from tests.support.programs import find_program
from tests.support.waiting import until_sync

# Nothing closes the module-level clients, which may be collected during any later test of this file.
pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")

HEADER = """\
import asyncio, os, time, redis, redis.asyncio
URL = os.environ['REDIS_URL']
R = redis.Redis.from_url(URL)
A = redis.asyncio.Redis.from_url(URL)
"""
FLOW = """\
[nodes.load]
python = 'shop:load'
{node}
[sim]
services = {{ REDIS_URL = 'redis'{services} }}
{sim}
[sim.mock.load]
real = true
"""
CLIENTS = {
    "module": "R.WRITE  # writes",
    "own": "with redis.Redis.from_url(URL, protocol=2) as r:\n    r.WRITE  # writes",
    "asyncio module": "await A.WRITE  # writes",
    "asyncio own": "async with redis.asyncio.Redis.from_url(URL, protocol=3) as r:\n    await r.WRITE  # writes",
    "blocking": "await asyncio.sleep(1)\nR.WRITE  # writes",
}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(Path(find_program("redis-server", "redis")).parent), prepend=os.pathsep)
        with provide_servers((("REDIS_URL", "redis"),), tmp_path_factory.mktemp("root")):
            yield


@pytest.fixture
def shop(server, monkeypatch):
    """Provide a function that returns the simulator of a task, on a new server."""

    def simulator(body, module="", *, faults=(), **settings):
        write_flow(body, module, **settings)
        return simulator_of("flow.toml", faults=faults, real=False)

    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")
    with confined_imports(owns_process=False):
        yield simulator
        sys.modules.pop("shop", None)


def write_flow(body, module="", *, node="", sim="", services=""):
    keyword = "async def" if "await " in body else "def"
    Path("shop.py").write_text(f"{HEADER}{module}\n{keyword} load(ctx):\n{indent(dedent(body), '    ')}\n")
    Path("flow.toml").write_text(FLOW.format(node=node, sim=sim, services=services))


def marked_line():
    lines = Path("shop.py").read_text().splitlines()
    return next(f"shop.py:{number}" for number, line in enumerate(lines, 1) if line.endswith("# writes"))


def replay(simulator, point):
    """Return the findings of a run with one crash, which must strike."""
    result = simulator.replay(named_trial(simulator, [f"load:{point}"]))
    assert result.struck == (f"load:{point}",)
    assert result.status == "succeeded" or result.findings
    return "\n".join(finding.text for finding in result.findings)


def crash_everywhere(simulator, writes):
    points = [f"{mode}@{number}" for number in range(1, writes + 1) for mode in ("crash", "after")]
    return {point: text.partition("\n")[0] for point in points if (text := replay(simulator, point))}


def invariant(expression):
    return f'[[sim.invariant]]\nat_end = "{expression}"'


@pytest.mark.slow
def test_a_crashed_task_keeps_its_lock_until_it_expires_and_its_missing_work_is_found(shop):
    body = """
        with R.lock('lock', timeout=30, sleep=5):
            if not R.set('seen', time.time(), nx=True, ex=86400):
                assert 29 < time.time() - float(R.get('seen')) < 40
                return
            R.rpush('mails', 'ada')  # writes
    """
    assert replay(shop(body), "crash@3").splitlines() == [
        "`load` is not safe to retry: the run left 0 list elements instead of 1 in REDIS_URL:mails",
        f"fault: a crash at {marked_line()}, before it sends RPUSH to REDIS_URL",
    ]


@pytest.mark.release
@pytest.mark.parametrize("client", CLIENTS)
def test_an_unsafe_task_is_found_with_its_line(shop, client):
    simulator = shop(CLIENTS[client].replace("WRITE", "incr('visits')"))
    assert replay(simulator, "crash@1") == ""
    finding = replay(simulator, "after@1")
    assert finding.splitlines() == [
        "`load` is not safe to retry: the run left '2' instead of '1' in REDIS_URL:visits",
        f"fault: a crash at {marked_line()}, just after it sends INCRBY to REDIS_URL",
    ]
    assert replay(simulator, "after@1") == finding


@pytest.mark.release
@pytest.mark.parametrize("client", CLIENTS)
def test_the_corrected_task_passes(shop, client):
    assert crash_everywhere(shop(CLIENTS[client].replace("WRITE", "sadd('visits', 'ada')")), 1) == {}


@pytest.mark.release
@pytest.mark.parametrize(
    "body",
    [
        """
        with R.lock('lock', timeout=30, sleep=5):
            if not R.exists('seen'):
                R.pipeline().set('seen', 1, ex=86400).xadd('mails', {'to': 'ada'}).publish('news', 'sent').execute()
        """,
        """
        async with A.lock('lock', timeout=30, sleep=5):
            if not await A.exists('seen'):
                await A.pipeline().set('seen', 1, ex=86400).xadd('mails', {'to': 'ada'}).execute()
        """,
        """
        R.setex(f'cache:{os.urandom(4).hex()}', 600, time.time())
        R.hset('order', mapping={'id': os.urandom(4).hex(), 'at': time.time()})
        R.publish('news', 'saved')
        """,
    ],
    ids=["lock", "asyncio lock", "cache"],
)
def test_leftover_keys_that_expire_are_no_finding(shop, body):
    assert crash_everywhere(shop(body), 3) == {}


@pytest.mark.release
def test_keys_that_expire_are_a_gap_unless_they_are_ignored(shop):
    simulator = shop("R.setex('cache:a', 600, 1)\nR.setex('daily', 600, 1)", sim="ignore = ['REDIS_URL:cache:*']")
    gaps = [gap.text for gap in simulator.baseline.coverage.gaps if "expiry" in gap.text]
    assert gaps == ["keys with an expiry time, such as REDIS_URL:daily, were not compared"]


@pytest.mark.release
def test_a_key_that_misses_its_expiry_time_is_found(shop):
    found = crash_everywhere(shop("if R.incr('hits') == 1:\n    R.expire('hits', 60)"), 2)
    assert list(found) == ["after@1", "crash@2"]
    assert found["crash@2"].endswith("left REDIS_URL:hits with no expiry time, although it has one without faults")


@pytest.mark.release
def test_a_lock_without_a_timeout_is_found(shop):
    body = "with R.lock('lock', sleep=1, blocking_timeout=5):\n    R.set('a', 1)"
    assert "every retry raised LockError" in replay(shop(body), "crash@2")


@pytest.mark.release
def test_a_job_that_is_popped_before_a_crash_is_lost(shop):
    body = "_, job = R.blpop('jobs', 2) or (None, None)\nif job:\n    R.sadd('done', job)"
    simulator = shop(body, "R.rpush('jobs', 'a')")
    assert "left 0 set members instead of 1 in REDIS_URL:done" in replay(simulator, "after@1")


@pytest.mark.release
def test_a_blocked_task_is_woken_in_virtual_time(shop):
    body = """
        async def produce():
            await asyncio.sleep(2)
            await A.rpush('jobs', 'a')
        start = time.time()
        popped, _ = await asyncio.gather(A.blpop('jobs'), produce())
        assert popped[1] == b'a' and 2 < time.time() - start < 3
    """
    assert shop(body).baseline.status == "succeeded"


@pytest.mark.release
def test_a_subscription_is_refused_even_if_the_task_ignores_the_error(shop):
    body = "try:\n    R.execute_command('SUBSCRIBE', 'news')\nexcept Exception:\n    pass"
    with pytest.raises(NotSimulated, match="sends SUBSCRIBE to REDIS_URL"):
        _ = shop(body).baseline


@pytest.mark.release
def test_keys_can_be_ignored_and_read_by_invariants(shop):
    settings = "ignore = ['REDIS_URL:stats:*']\n" + invariant("tables['REDIS_URL:stock'][0].value == '4'")
    simulator = shop("R.incr('stats:calls')\nR.decr('stock')", "R.set('stock', 5, ex=600)", sim=settings)
    assert list(crash_everywhere(simulator, 2)) == ["after@2"]


CLAIMS = {
    "check then act": "if not R.exists('owner'):\n    R.set('owner', 1)\n    R.rpush('mails', 'ada')",
    "asyncio": "if not await A.exists('owner'):\n    await A.set('owner', 1)\n    await A.rpush('mails', 'ada')",
    "NX": "if R.set('owner', 1, nx=True):\n    R.rpush('mails', 'ada')",
    "lock": "with R.lock('lock', timeout=30):\n    if not R.exists('mails'):\n        R.rpush('mails', 'ada')",
    "WATCH": """
        def claim(pipeline):
            if not pipeline.exists('mails'):
                pipeline.multi()
                pipeline.rpush('mails', 'ada')
        R.transaction(claim, 'mails')
    """,
}


@pytest.mark.release
@pytest.mark.parametrize("claim", CLAIMS)
def test_overlapping_runs_find_a_race_and_repeat_it(shop, claim):
    simulator = shop(CLAIMS[claim], faults=["runs"])
    trial = named_trial(simulator, ["overlapping_runs"])

    def overlap():
        results = [simulator.replay(FlowTrial(seed, trial.faults, trial.only)) for seed in range(10)]
        assert {result.status for result in results} == {"succeeded"}
        return [[finding.text.partition("\n")[0] for finding in result.findings] for result in results]

    found = overlap()
    race = ["overlapping runs left 2 list elements instead of 1 in REDIS_URL:mails"]
    assert (race in found) == any(found) == (claim in ("check then act", "asyncio"))
    assert overlap() == found


# The command

POSTGRESQL = """
import psycopg
def sql(statement):
    with psycopg.connect(os.environ['DATABASE_URL']) as db:  # writes
        db.execute(statement)
sql('create table sales (k text primary key)')
"""
INSERT = """sql("insert into sales values ('a') on conflict do nothing")"""


@pytest.mark.release
@pytest.mark.parametrize(
    ("body", "status"),
    [
        (f"if R.set('seen', 1, nx=True, ex=86400):\n    {INSERT}", 1),
        (f"if not R.exists('seen'):\n    {INSERT}\n    R.set('seen', 1, ex=86400)", 0),
    ],
    ids=["unsafe", "safe"],
)
def test_the_command_checks_redis_and_postgresql_in_several_processes(server, monkeypatch, body, status):
    monkeypatch.setenv("PATH", str(Path(find_program("postgres", "postgresql")).parent), prepend=os.pathsep)
    write_flow(body, POSTGRESQL, services=", DATABASE_URL = 'postgresql'")

    def run(*arguments):
        result = subprocess.run([*graft_command(), *arguments], capture_output=True, text=True, check=False)
        assert result.returncode == status, result.stdout + result.stderr
        return result.stdout

    report = run("sim", "flow.toml", "--real", "--seeds", "8", "--jobs", "2")
    assert "5 of 5 crash points" in report
    if status:
        assert "left 0 rows instead of 1 in DATABASE_URL:sales" in report
        rerun = run(*re.search("rerun: graft (.*)", report)[1].split())
        assert re.search("fault: .*", report)[0] in rerun


@pytest.mark.release
def test_no_server_survives_a_killed_command(server):
    write_flow("R.set('a', 1)")
    command = [sys.executable, "-m", "graft", "sim", "flow.toml", "--real", "--seeds", "1000000"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:

        def servers():
            children = psutil.Process(process.pid).children(recursive=True)
            return [child for child in children if re.match("(redis|valkey)-", name_of(child))]

        try:
            until_sync(servers)
            started = servers()
        finally:
            process.kill()
    until_sync(lambda: not any(map(name_of, started)))


def name_of(process):
    """Return the name of a process, or "" if it has ended."""
    try:
        return "" if process.status() == psutil.STATUS_ZOMBIE else process.name()
    except psutil.NoSuchProcess:
        return ""
