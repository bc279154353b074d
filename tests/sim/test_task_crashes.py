"""Real tasks are killed at each of their effects, and their runs are repeated and overlapped."""

from pathlib import Path

import pytest

from graft.errors import UsageError
from graft.sim.flow.advice_rules import rank_advice
from graft.sim.flow.sweep import FlowSweep
from tests.sim.real_flows import findings, problems, real_flow, simulator_of, sweep_tasks, unchanged
from tests.support.matrices import release_except

IMPORTS = "import asyncio, fcntl, logging, pickle, random, secrets, shutil, subprocess, threading, time, trio, uuid"
TABLES = "sql('create table if not exists rows(n unique); create table if not exists cursor(n)')\n"
OPEN = "with closing(sqlite3.connect('shop.db')) as db:\n"
DONE = "    if db.execute('select * from cursor').fetchall(): return\n"
CURSOR, ROWS = (
    "    db.execute('insert into cursor values (1)')\n",
    "    db.execute('insert into rows values (1), (2)')\n",
)
COMMIT = "    db.commit()\n"
LOCKED = "try:\n    Path('out').write_text('1')\nfinally:\n    os.remove('lock')"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")
    Path("stock").write_text("5")


def flow(body, module="", **options):
    return real_flow(body, module=f"{IMPORTS}\n{module}", mock=options.pop("mock", ""), real=True, **options)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("body", "problem"),
    release_except(
        [
            (
                "if Path('done').exists(): return\nPath('done').touch()\nPath('out').write_text('1')",
                "left 1 new file instead of 2, without out\nfault: a crash at real_code.py:18, before it creates out",
            ),
            (
                "if not Path('a.json').exists(): Path('a.json').write_text('[1]')\n"
                "json.loads(Path('a.json').read_text())",
                "every retry raised JSONDecodeError",
            ),
            (f"{TABLES}{OPEN}{DONE}{CURSOR}{COMMIT}{ROWS}{COMMIT}", "left 0 rows instead of 2 in shop.db:rows"),
            (
                "Path('stock').write_text(str(int(Path('stock').read_text() or 5) - 1))",
                "left '3' instead of '4' in stock",
            ),
            ("Path(time.strftime('%H%M%S.csv')).write_text('a')", "left 2 new files instead of 1"),
            ("Path(f'{uuid.uuid4()}.txt').write_text('a')", "left 2 new files instead of 1"),
            (f"open('lock', 'x').close()\n{LOCKED}", "every retry raised FileExistsError"),
            (f"while Path('lock').exists(): time.sleep(5)\nPath('lock').touch()\n{LOCKED}", "it waits forever"),
            (f"await trio.sleep(1)\nopen('lock', 'x').close()\n{LOCKED}", "every retry raised FileExistsError"),
            (f"await asyncio.sleep(1)\nopen('lock', 'x').close()\n{LOCKED}", "every retry raised FileExistsError"),
            (
                "if not Path('m').exists():\n    with open('m', 'wb') as file: pickle.dump([0], file)",
                "left m incomplete",
            ),
            (
                "os.makedirs('out', exist_ok=True)\nshards = [random.randrange(2) for _ in range(40)]\n"
                "for n in (0, 1):\n"
                "    Path('tmp').write_text(''.join(f'{row}\\n' for row in range(40) if shards[row] == n))\n"
                "    os.replace('tmp', f'out/{n}') if not Path(f'out/{n}').exists() else os.remove('tmp')",
                "in out/*",
            ),
            ("if not Path('copy').exists(): shutil.copy('stock', 'copy')", "in copy"),
            (
                "if Path('done').exists(): return\nPath('done').touch()\nsubprocess.run(['touch', 'out'], check=True)",
                "before it starts a program",
            ),
            (
                "import polars\nif Path('done').exists(): return\nPath('done').touch()\n"
                "polars.DataFrame({'a': [1]}).write_parquet('a.parquet')",
                "just after it creates done",
            ),
            (
                "import pandas\nif not Path('a.parquet').exists(): \n"
                "    with open('a.parquet', 'wb') as file: pandas.DataFrame({'a': [1]}).to_parquet(file)",
                "left a.parquet incomplete",
            ),
            (
                "import duckdb\nwith duckdb.connect('a.duckdb') as db:\n"
                "    if db.execute('show tables').fetchall(): return\n"
                "    db.execute('create table t(n int)')\n    db.execute('insert into t values (1)')",
                "left 0 rows instead of 1 in a.duckdb:t",
            ),
        ],
        in_ci={0, 1, 2, 4, 6, 9, 13, 16},
    ),
    ids=range(17),
)
def test_a_crash_reveals_the_bug(body, problem):
    assert problem in problems(flow(body), until=problem)


@pytest.mark.matrix
@pytest.mark.parametrize(
    "body",
    release_except(
        [
            "if Path('done').exists(): return\nPath('out').write_text('1')\nPath('done').touch()",
            "if not Path('a').exists():\n"
            "    with tempfile.NamedTemporaryFile('w', dir='.', delete=False) as file:\n"
            "        file.write('ab')\n    os.replace(file.name, 'a')",
            "if not Path('out').exists():\n"
            "    stage = tempfile.mkdtemp(dir='.')\n    Path(stage, 'a').write_text('ab')\n"
            "    os.rename(stage, 'out')",
            f"{TABLES}{OPEN}{DONE}{CURSOR}{ROWS}{COMMIT}",
            f"{TABLES}db = sqlite3.connect('shop.db')\nif True:\n{DONE}{CURSOR}{ROWS}{COMMIT}    db.close()",
            "Path('out').write_text(f'{uuid.uuid4()} "
            "{datetime.now()} {secrets.token_urlsafe()} {random.randrange(2)}')",
            "start = time.monotonic()\ntime.sleep(3600)\n"
            "Path('out.json').write_text(json.dumps([time.monotonic() - start]))",
            "fcntl.flock(os.open('lock', os.O_CREAT | os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB)\n"
            "Path('out').write_text('1')",
            "if Path('lock').exists() and time.time() - os.path.getmtime('lock') < 3600: raise RuntimeError('busy')\n"
            f"Path('lock').touch()\n{LOCKED}",
            "with closing(logging.FileHandler('job.log')) as log: log.emit(logging.makeLogRecord({'msg': 'started'}))",
            "while True:\n    try:\n        Path('out').write_text('1')\n        break\n    except BaseException: pass",
            "async def write(n): Path(f'{n}').write_text('1'); await asyncio.sleep(n)\n"
            "await asyncio.gather(write(1), write(2))",
            "sql('create table if not exists a(id integer primary key autoincrement, k);'\n"
            "    'create table if not exists b(a references a); begin; delete from a; delete from b;'\n"
            "    'insert into a(k) values (7); insert into b values (last_insert_rowid()); commit')",
            (
                "import pandas, pyarrow.feather\nframe = pandas.DataFrame({'a': [1, 2]}).sample(frac=1)\n"
                "frame.to_parquet('a.tmp')\nos.replace('a.tmp', 'a.parquet')\nframe.to_csv('a.csv', index=False)",
            ),
            (
                "import duckdb\ndb = duckdb.connect('a.duckdb')\ndb.begin()\n"
                "import pandas\nframe = pandas.DataFrame({'a': [1]})\n"
                "db.execute('create or replace table t as from frame')\ndb.commit()",
            ),
        ],
        in_ci={1, 4, 5, 7, 8, 12},
    ),
    ids=range(15),
)
@pytest.mark.filterwarnings("ignore::ResourceWarning")  # A crashed task does not close its files.
def test_a_correct_task_passes_every_crash_point(body):
    simulator = flow(body)
    sweep = sweep_tasks(simulator)
    counts = simulator.coverage_report(sweep).task_faults["task_crash"]
    assert (sweep.findings, counts["tried"]) == ({}, counts["of"])


def test_cleanup_code_has_no_effect_after_a_crash():
    body = (
        "sql('create table if not exists t(n)')\ntry:\n    append('work', 1)\nfinally:\n"
        "    try: sql('insert into t values (1)')\n    finally: append('cleaned', 1)"
    )
    assert findings(flow(body), "load:crash@3") == ""


@pytest.mark.release
def test_a_finding_replays_exactly():
    simulator = flow("append('out', (uuid.uuid4(), random.random(), time.time(), random.Random().random()))")
    (failure,) = sweep_tasks(simulator).findings.values()
    results = [simulator.run_seed(failure.first.seed, failure.first.only) for _ in range(2)]
    assert [result.findings[0] for result in results] == [failure.finding] * 2
    assert results[0].trace_hash == results[1].trace_hash


@pytest.mark.release
def test_few_seeds_sample_every_line_and_report_the_rest():
    simulator = flow("for n in range(50): Path(f'{n}').touch()\nPath('last').touch()")
    sweep = FlowSweep()
    for seed in range(3):
        sweep.add(simulator.run_seed(seed))
    assert {"load:crash@51", "load:crash@end"} < sweep.coverage.task_faults
    assert [gap.text for gap in simulator.coverage_report(sweep).gaps] == ["49 of 52 crash points in real tasks"]


@pytest.mark.release
def test_concurrent_items_may_finish_in_any_order():
    body = "Path(f'{item}').touch()\nPath('last.tmp').write_text(str(item))\nos.replace('last.tmp', 'last')"
    assert problems(flow(body, node="for_each = [1, 2, 3]\nwith = { item = '${ item }' }")) == ""


@pytest.mark.release
def test_a_handled_failure_is_exempt_but_its_handler_is_tested():
    node = "catch = [{ on = ['*'], to = 'fix' }]\n[nodes.fix]\npython = 'real_code:fix'"
    text = problems(flow("open('lock', 'x').close()", "def fix(): append('alerts', 1)", node=node))
    assert text.startswith("`fix` is not safe to retry: the run left 2 lines instead of 1 in alerts")
    assert "`load`" not in text


@pytest.mark.release
@pytest.mark.parametrize(("check", "problem"), [("", ""), ("done", "in sent"), ("sent", "")])
def test_a_once_step_is_crashed_if_its_check_is_real(check, problem):
    node = "effect = 'once'\n" + "check = { python = 'real_code:check' }" * bool(check)
    module = f"def check(): return Path('{check}').exists() and Path('{check}').read_text()"
    body = "append('sent', 1)\nif True: Path('done').write_text('1')" if check != "sent" else "append('sent', 1)"
    text = problems(flow(body, f"{module} or False", node=node), until=problem)
    assert problem in text
    assert bool(text) == bool(problem)


def test_a_step_that_is_starting_is_not_taken_for_a_stuck_one(monkeypatch):
    monkeypatch.setattr("graft.sim.flow.world.simulation.POLL_US", 50)
    assert flow("return datetime.now()", node="timeout = '1h'").baseline.status == "succeeded"


@pytest.mark.release
def test_a_run_that_fails_because_of_another_is_a_symptom():
    simulator = flow("os.mkdir('out')", faults=["duplicate_run"])
    sweep = sweep_tasks(simulator)
    assert (sweep.findings, [symptom.kind for symptom in sweep.symptoms]) == ({}, ["second_run"])
    (advice,) = rank_advice(simulator, sweep, lambda trial: "")
    assert advice.message.startswith("`load` fails because of another run: FileExistsError")


COUNT_VIEW = """\
sql('''
    create table if not exists posts(id integer primary key, views);
    create table if not exists comments(id integer primary key, post references posts);
    create table if not exists answers(id integer primary key, comment references comments);
    insert into posts values (1, 1) on conflict (id) do update set views = views + 1;
    insert or ignore into comments values (1, 1);
    insert or ignore into answers values (1, 1);
''')
"""


def test_a_changed_row_is_not_blamed_on_the_tables_that_refer_to_it():
    assert findings(flow(COUNT_VIEW)).endswith("left (2,) instead of (1,) in shop.db:posts")


ASSIGN_NEXT = """\
sql('''
    create table if not exists agents(id integer primary key, name);
    create table if not exists tickets(id integer primary key, agent references agents);
    insert or ignore into agents values (1, 'Ann'), (2, 'Bob');
    insert into tickets values (1, 1) on conflict (id) do update set agent = agent + 1;
''')
"""


def test_a_reference_to_the_wrong_row_of_an_ignored_table_is_found():
    found = findings(flow(ASSIGN_NEXT, sim="ignore = ['shop.db:agents']"))
    assert found.endswith("left (('Bob',),) instead of (('Ann',),) in shop.db:tickets")


def test_a_crash_is_blamed_for_the_failure_of_a_later_step():
    node, module = "[nodes.read]\nneeds = ['load']\npython = 'real_code:read'", "def read(): int(Path('n').read_text())"
    simulator = flow("if not Path('n').exists(): Path('n').write_text('1')", module, node=node)
    assert findings(simulator, "load:crash@2").startswith("`load` cannot recover: `read` later raised ValueError")


def test_a_file_that_is_deleted_and_written_again_is_no_leftover():
    simulator = flow("for _ in 'ab':\n    Path('out').unlink(missing_ok=True)\n    Path('out').write_text('1')")
    assert findings(simulator, "load:crash@2") == ""


def test_an_unknown_format_is_a_gap():
    simulator = flow("with open('x', 'ab') as file: file.write(bytes([255]))")
    sweep = sweep_tasks(simulator)
    assert not sweep.findings
    assert "its format is unknown" in simulator.coverage_report(sweep).gaps[0].text


CLAIM = (
    "sql('create table if not exists owners(run)')\n" + OPEN + "    %s\n"
    "    if not db.execute('select * from owners').fetchall():\n"
    "        db.execute('insert into owners values (?)', [ctx.run_id])\n" + COMMIT
)


@pytest.mark.release
@pytest.mark.parametrize(
    ("fault", "body", "problem"),
    [
        ("duplicate_run", "Path(ctx.run_id).touch()", "a second run with the same params left 2 new files"),
        ("duplicate_run", CLAIM % "pass", ""),
        ("overlapping_runs", CLAIM % "pass", "overlapping runs left 2 rows instead of 1 in shop.db:owners"),
        ("overlapping_runs", CLAIM % "db.execute('begin immediate')", ""),
    ],
    ids=range(4),
)
def test_whole_runs_are_repeated_and_overlapped(fault, body, problem):
    text = problems(flow(body, faults=[fault]), until=problem)
    assert text.startswith(problem)
    assert bool(text) == bool(problem)


@pytest.mark.release
def test_overlapping_tasks_may_share_a_thread_lock(monkeypatch):
    monkeypatch.setattr("graft.sim.full.task_threads.CHECK_SECONDS", 0.02)
    monkeypatch.setattr("graft.sim.full.task_threads.IDLE_CPU_SECONDS", 1)
    monkeypatch.setattr("graft.sim.full.task_threads.MAX_BLOCKED_CHECKS", 10_000)
    body = "with LOCK:\n    if not Path('out').exists(): append('out', 1)"
    assert problems(flow(body, "LOCK = threading.Lock()", faults=["overlapping_runs"])) == ""


# Commands, and steps that cannot run


def commands(text):
    Path("flow.toml").write_text(text)
    return simulator_of("flow.toml")


def gaps(simulator):
    sweep = FlowSweep()
    return [
        gap for gap in simulator.coverage_report(sweep).gaps if gap.kind == "real" and "crash point" not in gap.text
    ]


@pytest.mark.release
@pytest.mark.parametrize(("redirect", "problem"), [(">>", "left 2 lines instead of 1 in out"), (">", "")])
def test_a_command_runs_in_the_copy(redirect, problem):
    simulator = commands(
        "[nodes.a]\nrun = 'cp stock a.txt'\noutput = 'file'\noutput_path = 'a.txt'\n"
        f"[nodes.b]\nrun = 'cat \"$FILE\" {redirect} out; echo >> out; cat stock'\nenv = {{ FILE = '${{ a.out }}' }}\n"
        "output = 'json'\n[outputs]\nstock = '${ b.out }'"
    )
    assert simulator.baseline.outputs == {"stock": 5}
    assert problems(simulator).partition("the run ")[2].partition("\n")[0] == problem
    assert not gaps(simulator)


@pytest.mark.release
def test_a_command_fails_rather_than_raises():
    simulator = commands("[nodes.a]\nrun = 'test ! -e out && touch out'")
    assert "`a` cannot recover: every retry failed: the command exited with 1" in problems(simulator)


@pytest.mark.release
@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ("Path(__file__).with_name('x').touch()", "real_code, line 16, changes"),
        ("import urllib.request\nurllib.request.urlopen('http://127.0.0.1:9/a')", "sends GET http://127.0.0.1:9/a"),
    ],
)
def test_a_blocked_step_is_mocked_unless_it_is_marked_real(body, reason):
    simulator = flow(body, node="[nodes.next]\nneeds = ['load']\nrun = 'echo no >&2; exit 3'")
    assert (simulator.baseline.status, simulator.baseline.coverage.real) == ("succeeded", set())
    first, second = gaps(simulator)
    assert first.text.startswith("`load` was mocked: ")
    assert reason in first.text
    assert ('[sim.http."http://127.0.0.1:9"]' in first.hint) == ("http" in body)
    assert second.text == "`next` was mocked: it fails without the real `load`: the command exited with 3: no"
    with pytest.raises(UsageError, match="`load` cannot be simulated"):
        flow(body, mock="real = true")


def test_a_task_that_fails_by_itself_is_not_mocked():
    with pytest.raises(UsageError, match=r"fails even without faults: python\.ZeroDivisionError"):
        flow("1 / 0")
    assert flow("1 / 0", mock="real = false").baseline.status == "succeeded"


def test_all_code_runs_only_with_confinement_or_an_opt_out(monkeypatch):
    monkeypatch.delenv("GRAFT_SIM_CONFINE")
    with pytest.raises(UsageError, match="GRAFT_SIM_CONFINE=partial"):
        flow("pass")


# Invariants about the state


@pytest.mark.parametrize(
    "claim",
    ["len(tables['shop.db:t']) == 1", "tables['a.csv'][0].n != '1'", "files['stock'] == '4'", "snapshot.n == 0"],
)
def test_an_invariant_reads_the_state(claim):
    body = "sql('create table t(n); insert into t values (1), (2)')\nPath('a.csv').write_text('n\\n1\\n')"
    sim = f"snapshot = 'real_code:state'\ninvariant = [{{ at_end = \"{claim}\" }}]"
    simulator = flow(body, "def state(): return {'n': 1}", sim=sim)
    assert [finding.subject for finding in simulator.baseline.findings] == [claim]
    mocked = simulator_of("flow.toml", real=False).baseline
    assert not mocked.findings
    assert [gap.text for gap in mocked.coverage.gaps] == [f"the invariant needs real tasks: {claim}"]


@pytest.mark.release
def test_a_failed_assertion_in_the_teardown_is_a_finding():
    module = "def rule():\n    yield\n    assert not Path('out').exists(), 'too early'"
    baseline = flow("Path('out').touch()", module, sim="setup = 'real_code:rule'").baseline
    assert [(finding.text, finding.line) for finding in baseline.findings] == [
        ("assertion failed at real_code.py:16: too early", len(baseline.story))
    ]


ASYNC = """
import graft, time
from pathlib import Path

@graft.task
def take() -> int | None:
    left = int(Path('stock').read_text())
    Path('stock.tmp').write_text(str(max(left - 1, 3)))
    Path('stock.tmp').replace('stock')
    return left if left > 3 else None

@graft.flow
async def drain():
    while (item := await take()) is not None:
        await graft.step("ship", lambda: Path(f'{item}.txt').write_text('shipped'))
"""


@pytest.mark.release
def test_an_async_flow_that_loses_work_takes_fewer_steps():
    Path("drain.py").write_text(ASYNC)
    simulator = simulator_of("drain.py")
    with unchanged():
        text = problems(simulator)
    assert text.startswith("`take` is not safe to retry: the run left 1 new file instead of 2")
    assert text.count("not safe") == 1
