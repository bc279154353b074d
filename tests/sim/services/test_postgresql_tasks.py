"""Real tasks that use PostgreSQL through the proxy."""

import gc
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path
from textwrap import dedent, indent

import pytest

from graft.sim.flow.exploration import named_trial
from graft.sim.flow.interfaces import NotSimulated
from graft.sim.flow.world import FlowTrial
from graft.sim.full.imports import confined_imports
from graft.sim.services.servers import provide_servers
from tests.sim.real_flows import simulator_of, small_working_directory, sweep_tasks  # noqa: F401
from tests.support.forking import graft_command
from tests.support.matrices import release_unless

# A crashed task does not close its connections.
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::ResourceWarning")]

HEADER = """\
import asyncio, os, time, psycopg
from pathlib import Path
URL = os.environ['DATABASE_URL']

def create():
    with psycopg.connect(URL) as db:
        db.execute('create table sales (k text); create unique index on sales (k) where k = $$once$$')
        db.execute('create table stock (k int primary key, n int); insert into stock values (1, 0), (2, 0)')
"""
FLOW = """\
[nodes.load]
python = 'shop:load'
{node}
[sim]
setup = 'shop:create'
services = {{ DATABASE_URL = 'postgresql' }}
{sim}
[sim.mock.load]
real = true
"""
UNSAFE = "insert into sales values ('again')"
SAFE = "insert into sales values ('once') on conflict do nothing"

DJANGO = """
import django, django.conf, urllib.parse
from django.db import connection, transaction
url = urllib.parse.urlsplit(URL)
server = {'HOST': url.hostname, 'PORT': url.port, 'USER': url.username, 'NAME': url.path[1:]}
django.conf.settings.configure(DATABASES={'default': {'ENGINE': 'django.db.backends.postgresql', **server}})
django.setup()
"""
ENGINE = """
import sqlalchemy
ENGINE = sqlalchemy.create_engine(URL.replace(':', '+psycopg:', 1), pool_size=1, max_overflow=0)
"""
ASYNC_ENGINE = """
import sqlalchemy, sqlalchemy.ext.asyncio
ENGINE = sqlalchemy.ext.asyncio.create_async_engine(URL.replace(':', '+asyncpg:', 1), pool_size=1, max_overflow=0)
"""
DRIVERS = {
    "psycopg": ("", "with psycopg.connect(URL) as db:  # commits\n    db.execute(SQL)"),
    "psycopg at import": ("DB = psycopg.connect(URL)", "DB.execute(SQL)\nDB.commit()  # commits"),
    "psycopg async": (
        "",
        "async with await psycopg.AsyncConnection.connect(URL, autocommit=True) as db:\n"
        "    await db.execute(SQL)  # commits",
    ),
    "psycopg blocking": (
        "",
        "await asyncio.sleep(1)\nwith psycopg.connect(URL) as db:  # commits\n    db.execute(SQL)",
    ),
    "psycopg in a thread": (
        "def write():\n    with psycopg.connect(URL) as db:  # commits\n        db.execute(SQL)",
        "await asyncio.to_thread(write)",
    ),
    "psycopg2": ("import psycopg2\nDB = psycopg2.connect(URL)", "DB.cursor().execute(SQL)\nDB.commit()  # commits"),
    "asyncpg": (
        "import asyncpg",
        "async with asyncpg.create_pool(URL, min_size=1, command_timeout=1) as pool:\n"
        "    async with pool.acquire() as db, db.transaction():  # commits\n"
        "        await db.fetch(SQL)",
    ),
    "sqlalchemy": (ENGINE, "with ENGINE.begin() as db:  # commits\n    db.execute(sqlalchemy.text(SQL))"),
    "sqlalchemy async": (
        ASYNC_ENGINE,
        "async with ENGINE.begin() as db:  # commits\n    await db.execute(sqlalchemy.text(SQL))",
    ),
}


@pytest.fixture(scope="module")
def server():
    with provide_servers((("DATABASE_URL", "postgresql"),), Path(tempfile.gettempdir(), "scratch")):
        yield


@pytest.fixture
def shop(server, monkeypatch):
    """Provide a function that returns the simulator of a task, on a new database."""

    def simulator(body, module="", *, faults=(), **settings):
        write_flow(body, module, **settings)
        return simulator_of("flow.toml", faults=faults, real=False)

    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")
    with confined_imports(owns_process=False):
        yield simulator
        for value in vars(sys.modules.pop("shop", sys)).values():
            if type(value).__module__.startswith("psycopg") and hasattr(value, "fileno"):
                value.close()
    gc.collect()


def write_flow(body, module="", *, node="", sim=""):
    if "psycopg2" in module or "asyncpg" in module:
        pytest.importorskip("psycopg2" if "psycopg2" in module else "asyncpg")
    keyword = "async def" if "await " in body else "def"
    Path("shop.py").write_text(f"{HEADER}{module}\n{keyword} load(ctx):\n{indent(dedent(body), '    ')}\n")
    event_loop = "event_loop = 'asyncio'\n" if "AsyncConnection" in body else ""
    Path("flow.toml").write_text(FLOW.format(node=event_loop + node, sim=sim))


def commit_line():
    lines = Path("shop.py").read_text().splitlines()
    return next(f"shop.py:{number}" for number, line in enumerate(lines, 1) if line.endswith("# commits"))


def replay(simulator, fault):
    """Return the findings of a run with one fault, which must strike and after which the run must succeed."""
    result = simulator.replay(named_trial(simulator, [fault]))
    assert (result.struck, result.status) == ((fault,), "succeeded")
    return "\n".join(finding.text for finding in result.findings)


def overlap(simulator, seed):
    trial = named_trial(simulator, ["overlapping_runs"])
    return simulator.replay(FlowTrial(seed, trial.faults, trial.only))


@pytest.mark.skipif(not shutil.which("psql"), reason="psql is not installed")
@pytest.mark.release
def test_a_command_is_killed_at_a_commit(shop):
    write_flow("pass")
    command = f'psql "$DATABASE_URL" -c "{UNSAFE}" || touch survived'
    flow = FLOW.format(node="", sim="").partition("[sim.mock")[0]
    Path("flow.toml").write_text(flow.replace("python = 'shop:load'", f"run = '''{command}'''"))
    simulator = simulator_of("flow.toml")
    assert replay(simulator, "load:crash@1") == ""
    assert "2 rows instead of 1" in replay(simulator, "load:after@1")


@pytest.mark.release
@pytest.mark.skipif(not shutil.which("psql"), reason="psql is not installed")
@pytest.mark.parametrize(("change", "table"), [(UNSAFE, "sales"), ("update stock set n = n + 1", "stock")])
def test_a_finding_names_the_table_before_the_file_that_echoes_it(shop, change, table):
    write_flow("pass")
    command = f'psql "$DATABASE_URL" -c "{change}" && psql "$DATABASE_URL" -Atc "table {table}" > report'
    flow = FLOW.format(node="", sim="").partition("[sim.mock")[0]
    Path("flow.toml").write_text(flow.replace("python = 'shop:load'", f"run = '''{command}'''"))
    assert f"in DATABASE_URL:{table}" in replay(simulator_of("flow.toml"), "load:crash@end")


@pytest.mark.release
@pytest.mark.parametrize(("key", "is_gap"), [(1, False), (3, True)])
def test_an_update_of_no_row_is_a_gap_if_a_param_is_invented(shop, key, is_gap):
    body = f"with psycopg.connect(URL) as db:\n    db.execute('update stock set n = n + 1 where k = {key}')"
    simulator = shop(body, node="[params]\nitem = { type = 'int' }")
    assert any("the param `item`" in gap.text for gap in simulator.coverage_report().gaps) == is_gap


@pytest.mark.release
@pytest.mark.parametrize("driver", release_unless(DRIVERS, lambda driver: driver == "psycopg async"))
def test_an_unsafe_task_is_found_with_its_line(shop, driver):
    module, body = DRIVERS[driver]
    simulator = shop(body, f"SQL = {UNSAFE!r}\n{module}")
    assert replay(simulator, "load:crash@1") == ""
    finding = replay(simulator, "load:after@1")
    assert finding.splitlines() == [
        "`load` is not safe to retry: the run left 2 rows instead of 1 in DATABASE_URL:sales",
        f"fault: a crash at {commit_line()}, just after it commits to DATABASE_URL",
    ]
    assert replay(simulator, "load:after@1") == finding


@pytest.mark.release
@pytest.mark.parametrize("driver", DRIVERS)
def test_the_corrected_task_passes(shop, driver):
    module, body = DRIVERS[driver]
    simulator = shop(body, f"SQL = {SAFE!r}\n{module}")
    assert [replay(simulator, f"load:{point}") for point in ("crash@1", "after@1", "crash@end")] == [""] * 3


@pytest.mark.release
def test_a_crash_cannot_be_caught_and_leaves_no_lock_or_transaction(shop):
    body = f"""
        assert DB.execute('select pg_try_advisory_lock(1)').fetchone()[0]
        try:
            DB.execute("{SAFE}")
            Path('note').touch()
            DB.commit()
        except Exception:
            CAUGHT.append(1)
        finally:
            if not Path('note').exists():
                DB.execute("{UNSAFE}")
                DB.commit()
        assert DB.execute('select pg_advisory_unlock(1), pg_advisory_unlock(1)').fetchone() == (True, False)
        DB.commit()
    """
    invariant = "[[sim.invariant]]\nat_end = \"len(tables['DATABASE_URL:sales']) == 1\""
    simulator = shop(body, "DB = psycopg.connect(URL)\nCAUGHT = []", sim=invariant)
    assert [replay(simulator, f"load:{point}") for point in ("crash@1", "crash@2", "after@2")] == [""] * 3
    assert sys.modules["shop"].CAUGHT == []


@pytest.mark.release
def test_a_dead_task_that_keeps_trying_is_abandoned(shop):
    body = f"""
        while True:
            try:
                DB.execute("{SAFE}")
                return
            except BaseException:
                pass
    """
    assert (
        replay(shop(body, "DB = psycopg.connect(URL, autocommit=True, prepare_threshold=None)"), "load:crash@1") == ""
    )


@pytest.mark.release
def test_what_imports_write_is_part_of_every_run(shop):
    module = """
with psycopg.connect(URL) as db:
    db.execute('create table visits (n int); insert into visits values (0)')

def state():
    with psycopg.connect(URL) as db:
        return {'visits': db.execute('select n from visits').fetchone()[0]}
"""
    body = "with psycopg.connect(URL) as db:\n    db.execute('update visits set n = n + 1')"
    sim = "snapshot = 'shop:state'\n[[sim.invariant]]\nat_end = \"snapshot.visits == 1\""
    simulator = shop(body, module, sim=sim)
    assert replay(simulator, "load:crash@1") == ""
    assert "snapshot.visits == 1" in replay(simulator, "load:after@1")


@pytest.mark.release
def test_transact_passes(shop):
    module = f'from graft.database import transact\ndef sell(db):\n    db.execute("{UNSAFE}")'
    simulator = shop("with psycopg.connect(URL) as db:\n    transact(ctx, db, sell)", module)
    sweep = sweep_tasks(simulator)
    assert {"load:crash@1", "load:after@1"} <= sweep.coverage.task_faults
    assert not sweep.findings


INCREMENT = {
    "sync": """
        with psycopg.connect(URL) as db:
            (n,) = db.execute('select n from stock where k = 1' + LOCK).fetchone()
            db.execute('update stock set n = %s where k = 1', [n + 1])
    """,
    "async": """
        async with await psycopg.AsyncConnection.connect(URL) as db:
            (n,) = await (await db.execute('select n from stock where k = 1' + LOCK)).fetchone()
            await db.execute('update stock set n = %s where k = 1', [n + 1])
    """,
}


@pytest.mark.release
@pytest.mark.parametrize("style", INCREMENT)
@pytest.mark.parametrize("lock", ["", " for update"])
def test_overlapping_runs_lose_an_update_unless_they_lock_the_row(shop, style, lock):
    simulator = shop(INCREMENT[style], f"LOCK = {lock!r}", faults=["runs"])
    results = [overlap(simulator, seed) for seed in range(6)]
    assert {result.status for result in results} == {"succeeded"}
    assert any(result.findings for result in results) == (not lock)
    for seed, result in enumerate(results):
        again = overlap(simulator, seed)
        assert (again.findings, again.trace_hash) == (result.findings, result.trace_hash)


@pytest.mark.release
@pytest.mark.parametrize("lock", ["", " for update"])
def test_concurrent_runs_are_tried_by_default_and_only_give_a_tip(shop, lock):
    single_run = """invariant = [{ at_end = "effects('load') <= 1" }]"""
    simulator = shop(INCREMENT["sync"], f"LOCK = {lock!r}", sim=single_run)
    trials = [trial for trial in simulator.targeted_trials if trial.is_advisory]
    results = [simulator.run_seed(trial.seed, trial.only) for trial in trials[:6]]
    assert {result.struck for result in results} == {("concurrent_runs",)}
    assert not any(result.findings or result.coverage.gaps for result in results)
    tips = [tip for result in results for tip in result.remarks]
    assert bool(tips) == (not lock)
    assert all("row lock" in tip.fix for tip in tips)


DEADLOCK = """
    first = 1 + len(STARTED) % 2
    STARTED.append(first)
    {with_} psycopg.{connection}.connect(URL) as db:
        try:
            {await_}db.execute('update stock set n = n + 1 where k = %s', [first])
            {sleep}(1)
            {await_}db.execute('update stock set n = n + 1 where k = %s', [3 - first])
        except psycopg.errors.DeadlockDetected:
            VICTIMS.append(first)
"""
STYLES = {
    "sync": {"with_": "with", "connection": "Connection", "await_": "", "sleep": "time.sleep"},
    "async": {
        "with_": "async with await",
        "connection": "AsyncConnection",
        "await_": "await ",
        "sleep": "await asyncio.sleep",
    },
}


@pytest.mark.release
@pytest.mark.parametrize("style", release_unless(STYLES, lambda style: style == "sync"))
def test_a_deadlock_has_the_same_victim_in_every_replay(shop, style):
    sibling = "[nodes.twin]\npython = 'shop:load'"
    module = "STARTED = []\nVICTIMS = []"
    simulator = shop(DEADLOCK.format(**STYLES[style]), module, node=sibling, sim="[sim.mock.twin]\nreal = true")
    assert simulator.baseline.status == "succeeded"
    victims = sys.modules["shop"].VICTIMS
    victims.clear()
    for _ in range(2):
        assert simulator.replay(FlowTrial(0, (), frozenset())).status == "succeeded"
    assert victims == [2, 2]


@pytest.mark.release
def test_time_stands_still_while_a_trio_client_waits(shop):
    body = """
        url = urllib.parse.urlsplit(URL)
        with trio.fail_after(0.01):
            async with await trio.open_tcp_stream(url.hostname, url.port) as stream:
                startup = f'\\0\\3\\0\\0user\\0{url.username}\\0database\\0{url.path[1:]}\\0\\0'.encode()
                query = b"select pg_sleep(0.2); insert into sales values ('again')\\0"
                for message in ((len(startup) + 4).to_bytes(4) + startup, b'Q' + (len(query) + 4).to_bytes(4) + query):
                    await stream.send_all(message); await stream.receive_some()  # commits
    """
    simulator = shop(body, "import trio, urllib.parse")
    assert f"a crash at {commit_line()}, just after" in replay(simulator, "load:after@1")


@pytest.mark.release
def test_a_task_that_polls_without_sleeping_is_reported(shop, monkeypatch):
    monkeypatch.setattr("graft.sim.services.senders.MAX_REQUESTS", 50)
    with pytest.raises(NotSimulated, match="more than 50 requests"):
        _ = shop("with psycopg.connect(URL) as db:\n    while True:\n        db.execute('select 1')").baseline


@pytest.mark.release
def test_other_addresses_stay_blocked(shop):
    with socket.create_server(("127.0.0.1", 0)) as other, pytest.raises(NotSimulated, match="connects to") as raised:
        _ = shop(f"socket.create_connection({other.getsockname()})", "import socket").baseline
    assert "[sim.services]" in raised.value.hint


@pytest.mark.release
@pytest.mark.parametrize(("sql", "status"), [(UNSAFE, 1), (SAFE, 0)], ids=["unsafe", "safe"])
def test_the_command_checks_django_in_several_processes(sql, status):
    body = "with transaction.atomic(), connection.cursor() as cursor:  # commits\n    cursor.execute(SQL)"
    write_flow(body, f"SQL = {sql!r}\n{DJANGO}")

    def run(*arguments):
        result = subprocess.run([*graft_command(), *arguments], capture_output=True, text=True, check=False)
        assert result.returncode == status, result.stdout + result.stderr
        return result.stdout

    report = run("sim", "flow.toml", "--real", "--seeds", "4", "--jobs", "2")
    assert "3 of 3 crash points" in report
    if status:
        assert f"a crash at {commit_line()}" in report
        rerun = run(*re.search("rerun: graft (.*)", report)[1].split())
        assert re.search("fault: .*", report)[0] in rerun
