"""Each remedy that `--real` advises for a retry or a race is applied to an example, whose sweep must then pass."""

import re
import shutil
import sqlite3
import subprocess
import sys
import tempfile
from contextlib import closing, contextmanager
from pathlib import Path
from textwrap import indent
from typing import NamedTuple

import pytest

from graft.platform import file_tracing
from graft.sim.flow.exploration import named_trial
from graft.sim.flow.review.records import Tip
from graft.sim.full import idempotency, interleaving, repetitions, serial_orders
from graft.sim.full.imports import confined_imports
from graft.sim.services.servers import provide_servers
from tests.sim.real_flows import HEADER, simulator_of, small_working_directory  # noqa: F401
from tests.support.programs import find_program

pytestmark = [
    pytest.mark.skipif(bool(file_tracing.find_obstacle()), reason="commands cannot be traced here"),
    pytest.mark.filterwarnings("ignore::ResourceWarning"),  # A crashed task does not close its connections.
]


class Flow(NamedTuple):
    """The text of a flow file, and the Python module `jobs` that it may use."""

    toml: str
    code: str = ""

    def plus(self, toml="", code=""):
        return Flow(f"{self.toml}{toml}\n", f"{self.code}{code}\n")


def shell(*commands):
    """Return a flow that runs commands in turn, as the steps `a` and `b`."""
    steps = "".join(f"nodes.{name}.run = '''{command} '''\n" for name, command in zip("ab", commands, strict=False))
    return Flow(steps + "nodes.b.needs = ['a']\n" * (len(commands) > 1))


def python(*bodies):
    """Return the same for the bodies of Python tasks."""
    tasks = dict(zip("ab", bodies, strict=False))
    steps = "".join(f"nodes.{name}.python = 'jobs:{name}'\n" for name in tasks)
    code = "".join(f"def {name}(ctx):\n{indent(body, '    ')}\n" for name, body in tasks.items())
    return Flow(steps + "nodes.b.needs = ['a']\n" * (len(bodies) > 1), code)


def paying(flow, setting="retry.attempts = 3"):
    return flow.plus(f"nodes.a.{setting}\nsim.http.'https://bank.example'.model = 'payments'")


def once(check):
    return shell("echo a >> rows; touch done").plus(f"nodes.a.effect = 'once'\nnodes.a.check.run = '{check}'")


def on_postgresql(body, faults=""):
    code = """
import psycopg
from graft.database import transact
def create():
    with psycopg.connect(os.environ['URL']) as db:
        db.execute('create table sales (k text unique); create table t (n int); insert into t values (1)')
def add(db):
    db.execute('update t set n = n + 1')
"""
    task = python(f"with psycopg.connect(os.environ['URL']) as db:\n{indent(body, '    ')}")
    return task.plus(f"sim.setup = 'jobs:create'\nsim.services.URL = 'postgresql'\n{faults}", code)


def on_redis(body, faults=""):
    task = python(f"with redis.Redis.from_url(os.environ['URL']) as r:\n{indent(body, '    ')}")
    return task.plus(f"sim.services.URL = 'redis'\n{faults}", "import redis")


def racing(body):
    """Return an async flow in which two branches run `body`."""
    code = f"""
import asyncio
from graft import flow, task
@task
def read() -> int:
    with closing(sqlite3.connect('shop.db')) as db:
        return db.execute('select n from t').fetchone()[0]
@task
def execute(script: str) -> None:
    sql(script)
@task
def add() -> None:
    with closing(sqlite3.connect('shop.db')) as db:
        [(n,)] = db.execute('select n from t')
    sql(f'update t set n = {{n + 1}}')
@task
def count() -> int:
    with closing(sqlite3.connect('shop.db')) as db:
        return db.execute('select count(*) from t').fetchone()[0]
@task
def insert_once() -> None:
    if count.function() == 1:
        sql('insert into t values (2)')
@flow
async def main() -> None:
    lock = asyncio.Lock()
    async def branch():
{indent(body, " " * 8)}
    await asyncio.gather(branch(), branch())
"""
    return Flow("", code)


def sorting(scratch):
    """Return a map whose items pass their rows through a file."""
    flow = shell(f"echo $N > {scratch}; sort {scratch} > $N.out")
    return flow.plus("nodes.a.for_each = ['x', 'y']\nnodes.a.env.N = '${ item }'")


def paying_each(key):
    """Return a flow that pays the sellers who are not marked as paid."""
    body = f"""
from urllib.request import Request, urlopen
for position, name in enumerate(name for name in ('ann', 'bob') if not Path(name).exists()):
    urlopen(Request('https://bank.example', name.encode(), {{'Idempotency-Key': f'{key}'}})).close()
    Path(name).touch()
"""
    return paying(python(body))


def calling_again(second_key):
    """Return an async flow that calls a task again if it fails."""
    code = f"""
from graft import flow, task
@task
def charge(key: str) -> None:
    {CHARGE.format("{'Idempotency-Key': key}")}
@flow(sim={{'http': {{'https://bank.example': {{'model': 'payments'}}}}}})
async def main() -> None:
    try:
        await charge('a')
    except OSError:
        await charge({second_key!r})
"""
    return Flow("", code)


SERVERS = {"postgresql": "postgres", "redis": "redis-server"}
CURL = "curl -fsS -d cents=1 https://bank.example/charges"
KEYED_CURL = f'{CURL} -H "Idempotency-Key: $GRAFT_IDEMPOTENCY_KEY"'
POST = "from urllib.request import *\n"
CHARGE = "urlopen(Request('https://bank.example/charges', b'cents=1', {})).close()"
KEYED_CHARGE = CHARGE.format("{'Idempotency-Key': ctx.idempotency_key}")
UNLOCK = "find . -path '*.git/*.lock' -delete"
COMMIT = "echo 6 > input; git diff --quiet HEAD || git commit -qam b; git diff --cached --quiet"
INCREMENT = "Path('{}').write_text(str(int(Path('input').read_text()) + 1))"
TOTAL = "Path('out').write_text(''.join(path.read_text() for path in Path().glob('input')))"
ADD_ONCE = (
    "create table if not exists done(k unique); begin; update t set n = n + 1 where not exists (select 1 from done)"
)
READ_AND_WRITE = "await execute(f'update t set n = {await read() + 1}')"
CHECK_AND_INSERT = "if await count() == 1: await execute('insert into t values (2)')"
INSERT_ONCE = "insert into t select 2 where not exists (select 1 from t where n = 2)"
LOST_UPDATE = "[(n,)] = db.execute('select n from t{}')\ndb.execute('update t set n = %s', [n + 1])"
RUNS = "# overlapping_runs"
DUPLICATE = "# duplicate_run"
INCR_ONCE = "if redis.call('set', KEYS[1], 1, 'NX') then redis.call('incr', 'n') end"

EXAMPLES = [
    # The remedy's name in the source, a flow that is given that remedy, and the flow with the remedy applied.
    (
        "_SPLIT",
        shell("expr $(cat input) + 1 > tmp && mv tmp input"),
        shell("expr $(cat input) + 1 > next", "cp next input"),
    ),
    ("_SPLIT", shell("rows=$(sort input); echo $rows > input"), shell("sort input > next", "cp next input")),
    ("_SPLIT", shell("cat input input > tmp; mv tmp input"), shell("cat input input > next", "cp next input")),
    ("_SPLIT", python(INCREMENT.format("input")), python(INCREMENT.format("next"), "shutil.copy('next', 'input')")),
    ("_KEEP_INPUT", shell("cat input > out || true; rm -f input"), shell("cat input > out", "rm -f input")),
    (
        "_KEEP_INPUT",
        python(f"{TOTAL}\n[*map(os.remove, Path().glob('input'))]"),
        python(TOTAL, "Path('input').unlink(True)"),
    ),
    (
        "_KEEP_INPUT",
        python("shutil.copy('input', 'out')\nos.remove('input')"),
        python("shutil.copy('input', 'out')", "Path('input').unlink(True)"),
    ),
    (
        "_ATOMIC",
        python("if not Path('out').exists(): Path('out').write_text('1')"),
        python("if not Path('out').exists(): Path('tmp').write_text('1'); os.replace('tmp', 'out')"),
    ),
    ("_RENAME", shell("test -f out || seq 3 > out"), shell("test -f out || { seq 3 > tmp && mv tmp out; }")),
    (
        "_RENAME_DIRECTORY",
        shell("test -d out || cp -r build out"),
        shell("rm -rf out.tmp; cp -r build out.tmp; rm -rf out; mv out.tmp out"),
    ),
    ("_ACCEPT_FILES", shell("mkdir out"), shell("mkdir -p out")),
    ("_ACCEPT", python("os.mkdir('out')"), python("os.makedirs('out', exist_ok=True)")),
    ("_FLOCK", shell("mkdir lock || exit 0; touch out; rmdir lock"), shell("flock -n lock touch out")),
    (
        "_RECORD_LAST",
        python("if not Path('done').exists(): Path('done').touch(); Path('out').touch()"),
        python("if not Path('done').exists(): Path('out').touch(); Path('done').touch()"),
    ),
    (
        "_ONE_TRANSACTION",
        python("sql('update t set n = n + 1')"),
        python(f"sql('{ADD_ONCE}; replace into done values (1); commit')"),
    ),
    (
        "_DEDUPLICATE row",
        python("sql('insert into t values (2)')"),
        python("sql('replace into t(rowid, n) values (2, 2)')"),
    ),
    ("_DEDUPLICATE line", shell("echo a >> rows"), shell("echo a > rows")),
    (
        "_DEDUPLICATE value",
        python("Path('a.json').write_text(json.dumps([*json.loads(Path('a.json').read_text()), 2]))"),
        python("Path('a.json').write_text('[1, 2]')"),
    ),
    ("_DEDUPLICATE member", shell("tar -rf all.tar input"), shell("tar -cf all.tar input")),
    ("_DEDUPLICATE file", python("Path(f'part-{len(os.listdir())}').touch()"), python("Path('part').touch()")),
    ("_ONCE", shell("echo a >> rows; touch done"), once("grep -qs a rows && touch done")),
    ("_THOROUGH_CHECK", once("test -e done"), once("grep -qs a rows && touch done")),
    ("_KEY", paying(python(CHARGE.format({}))), paying(python(KEYED_CHARGE))),
    ("_COMMAND_KEY", paying(shell(CURL)), paying(shell(KEYED_CURL))),
    (
        "_NO_RESEND",
        paying(shell(f"{CURL} --retry 1 --retry-all-errors"), "effect = 'once'"),
        paying(shell(CURL), "effect = 'once'"),
    ),
    ("_PROPAGATE", paying(python(f"try: {KEYED_CHARGE}\nexcept OSError: pass")), paying(python(KEYED_CHARGE))),
    ("_FAIL_ON_ERROR", paying(shell(f"{KEYED_CURL} || true")), paying(shell(KEYED_CURL))),
    ("_ACCEPT_GIT", shell(f"{UNLOCK}; git tag v2"), shell(f"{UNLOCK}; git tag -f v2")),
    ("_GIT_LOCK_TIP", shell("git tag -f v2"), shell(f"{UNLOCK}; git tag -f v2")),
    ("_REFRESH_INDEX", shell(f"{UNLOCK}; {COMMIT}"), shell(f"{UNLOCK}; git reset -q; {COMMIT}")),
    (
        "_SERVICE_FIXES postgresql",
        on_postgresql("db.execute('insert into sales values (null)')"),
        on_postgresql("db.execute('insert into sales values ($$a$$) on conflict do nothing')"),
    ),
    ("_UPDATE_FIXES postgresql", on_postgresql("add(db)"), on_postgresql("transact(ctx, db, add)")),
    (
        "_RACE_FIXES postgresql",
        on_postgresql(LOST_UPDATE.format(""), RUNS),
        on_postgresql(LOST_UPDATE.format(" for update"), RUNS),
    ),
    ("_SERVICE_FIXES redis", on_redis("r.rpush('sales', 'a')"), on_redis("r.sadd('sales', 'a')")),
    ("_UPDATE_FIXES redis", on_redis("r.incr('n')"), on_redis(f'r.eval("{INCR_ONCE}", 1, ctx.idempotency_key)')),
    ("_RACE_FIXES redis", on_redis("r.set('n', int(r.get('n') or 0) + 1)", RUNS), on_redis("r.incr('n')", RUNS)),
    ("_EXPIRE", on_redis("if r.setnx('n', 1): r.expire('n', 600)"), on_redis("r.set('n', 1, ex=600, nx=True)")),
    (
        "_RUN_FIXES True",
        python("Path(ctx.run_id).touch()").plus(DUPLICATE),
        python("Path('order').touch()").plus(DUPLICATE),
    ),
    (
        "_RUN_FIXES False",
        python("if not Path('a').exists(): sql('insert into t values (2)'); Path('a').touch()").plus(RUNS),
        python(f"sql('{INSERT_ONCE}')").plus(RUNS),
    ),
    (
        "_NEEDS",
        Flow("nodes.a.run = 'echo 1 > out'\nnodes.b.run = 'cat out > copy || true'"),
        shell("echo 1 > out", "cat out > copy || true"),
    ),
    ("_BETWEEN_STEPS", racing(READ_AND_WRITE), racing(f"async with lock: {READ_AND_WRITE}")),
    ("INSIDE_STEPS", racing("await add()"), racing("await execute('update t set n = n + 1')")),
    # These races change the number of rows, and so are findings.
    ("_BETWEEN_STEPS", racing(CHECK_AND_INSERT), racing(f"async with lock:\n    {CHECK_AND_INSERT}")),
    ("INSIDE_STEPS", racing("await insert_once()"), racing(f"await execute('{INSERT_ONCE}')")),
    ("_SAME_KEY", calling_again("b"), calling_again("a")),
    ("_OWN_FILES", sorting("rows"), sorting("$N.rows")),
    ("_OWN_KEY", paying_each("{position}"), paying_each("{name}")),
]
WITHOUT_EXAMPLE = {
    "_RULES False",
    "_RULES True",
    "_OUTPUTS",
    "_NO_FAILOVER",  # See test_outages.py.
    "_CARRY_PROGRESS",  # Its flow never finishes.
    "_IGNORE_VARYING",  # It is for a difference that occurs by chance, and exempts the file from the comparison.
}


def remedies():
    """Return the text of each private constant in the modules that advise, by its name and any key."""
    texts = {}
    texts["INSIDE_STEPS"] = interleaving.INSIDE_STEPS
    for name, value in (vars(idempotency) | vars(interleaving) | vars(repetitions) | vars(serial_orders)).items():
        if re.fullmatch("_[A-Z_]+", name) and isinstance(value, dict):
            texts |= {f"{name} {key}": text for key, text in value.items()}
        elif re.fullmatch("_[A-Z_]+", name) and isinstance(value, str | Tip):
            texts[name] = getattr(value, "fix", value)
    return texts


@contextmanager
def simulating(flow, directory, monkeypatch):
    """Provide the simulator of a flow, in a new project with some data."""
    directory.mkdir()
    monkeypatch.chdir(directory)
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")
    Path("flow.toml").write_text(flow.toml)
    Path("jobs.py").write_text(f"import shutil\n{POST}{HEADER}{flow.code}")
    script = "echo 5 > input; echo [1] > a.json; mkdir build; cp input build; tar -cf all.tar a.json"
    if "git " in flow.toml:
        script += "; git init -q; git config user.name ci; git config user.email ci@example.org"
        script += "; git add input; git commit -qm a"
    subprocess.run(["sh", "-ec", script], check=True)
    with closing(sqlite3.connect("shop.db")) as db:
        db.executescript("create table t(n); insert into t values (1)")
    if "curl" in flow.toml and not shutil.which("curl"):
        pytest.skip("curl is not installed")
    services = tuple(("URL", kind) for kind in SERVERS if f"'{kind}'" in flow.toml)
    for _, kind in services:
        monkeypatch.setenv("PATH", str(Path(find_program(SERVERS[kind], kind)).parent), prepend=":")
    faults = re.findall(r"^# (\w+)", flow.toml, re.MULTILINE)
    with provide_servers(services, Path(tempfile.gettempdir(), "scratch")), confined_imports(owns_process=False):
        try:
            yield simulator_of("flow.toml" if flow.toml else "jobs.py:main", faults=faults)
        finally:
            sys.modules.pop("jobs", None)


def advice_of(simulator, *, is_race):
    """Return the help of every finding and tip. The examples of races are not meant to survive a retry too."""
    assert (simulator.baseline.status, simulator.baseline.findings) == ("succeeded", ())
    if not is_race:
        results = [simulator.replay(trial) for trial in simulator.task_trials]
    elif simulator.targeted_trials:
        trials = [trial for trial in simulator.targeted_trials if trial.faults[-1].kind == "timing"]
        results = [simulator.replay(trial) for trial in trials]
    else:
        results = [simulator.run_seed(seed) for seed in range(12)]
    hints = [finding.hint for result in results for finding in result.findings]
    return hints + [tip.fix for result in results for tip in result.remarks if isinstance(tip, Tip)]


def test_every_remedy_has_an_example():
    assert {name for name, _, _ in EXAMPLES} == remedies().keys() - WITHOUT_EXAMPLE


@pytest.mark.parametrize(
    ("name", "faulty", "fixed"),
    [
        pytest.param(*example, id=example[0], marks=pytest.mark.release if number else ())
        for number, example in enumerate(EXAMPLES)
    ],
)
def test_a_flow_passes_once_its_remedy_is_applied(name, faulty, fixed, tmp_path, monkeypatch):
    is_race = name.startswith(("_RACE", "_RUN", "_NEEDS", "_BETWEEN", "INSIDE", "_OWN_FILES"))
    with simulating(faulty, tmp_path / "faulty", monkeypatch) as simulator:
        hints = advice_of(simulator, is_race=is_race)
    assert any(remedies()[name] in hint for hint in hints), hints
    with simulating(fixed, tmp_path / "fixed", monkeypatch) as simulator:
        assert advice_of(simulator, is_race=is_race) == []


@pytest.mark.parametrize(
    ("command", "fault", "is_offered"),
    [
        ("test -f out || seq 3 > out", "crash@file2", False),
        ("sed -i s/5/55/ input", "crash@end", False),
        ("echo a >> rows", "crash@end", True),
    ],
)
@pytest.mark.release
def test_ignore_is_not_offered_for_damaged_data(command, fault, is_offered, tmp_path, monkeypatch):
    with simulating(shell(command), tmp_path / "project", monkeypatch) as simulator:
        (finding,) = simulator.replay(named_trial(simulator, [f"a:{fault}"])).findings
    assert ("[sim] ignore" in finding.hint) == is_offered
