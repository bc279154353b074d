"""Steps that may run at once must leave a state that some serial order of them leaves."""

import sqlite3
from contextlib import closing
from pathlib import Path
from textwrap import dedent, indent

import pytest

from graft.platform import file_tracing
from graft.sim.flow.exploration import named_trial
from graft.sim.flow.review.records import Tip
from tests.sim.real_flows import HEADER, simulator_of, small_working_directory  # noqa: F401 - a fixture
from tests.support.matrices import release_except

pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")  # A task does not close a failed response.

MODULE = """
import asyncio, fcntl, threading, time, urllib.request
lock = threading.Lock()

def connect():
    return closing(sqlite3.connect('shop.db', isolation_level=None, timeout=30))

def issue(db, item):
    [(last, balance)] = db.execute('select max(number), sum(cents) from invoices')
    db.execute('insert into invoices values (?, ?, 1, ?)', (item, last + 1, balance * BALANCE))

def increment():
    Path('total').write_text(str(int(Path('total').read_text()) + 1))

def request(method, data=None):
    body = None if data is None else json.dumps(data).encode()
    with urllib.request.urlopen(urllib.request.Request('http://kv.test/n', body, method=method)) as response:
        return json.load(response)

BALANCE = 0
"""
MAP = "for_each = ['ann', 'bobby']"
FINDING = "finding"
TIP = "tip"


@pytest.fixture(autouse=True)
def project(monkeypatch, small_working_directory):  # noqa: F811
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")
    Path("total").write_text("0")
    with closing(sqlite3.connect("shop.db")) as db:
        db.executescript(
            "create table invoices(who, number, cents, balance); insert into invoices values ('', 1, 1, 0)"
        )


def python(body, node="", module="", rest=""):
    keyword = "async def" if "await " in body else "def"
    Path("jobs.py").write_text(f"{HEADER}{MODULE}{module}\n{keyword} work(item):\n{indent(dedent(body), '    ')}\n")
    return flow(f"[nodes.work]\npython = 'jobs:work'\nwith.item = '${{ item }}'\n{MAP}\n{node}\n{rest}")


def shell(script, node=""):
    if file_tracing.find_obstacle():
        pytest.skip("commands cannot be traced here")
    return flow(f"[nodes.work]\nrun = '''{script} '''\nenv.ITEM = '${{ item }}'\n{MAP}\n{node}")


def flow(text):
    Path("flow.toml").write_text(text)
    simulator = simulator_of("flow.toml", faults=["task_crash"])
    assert (simulator.baseline.status, simulator.baseline.findings) == ("succeeded", ())
    return simulator


def overlaps(simulator):
    return [trial for trial in simulator.targeted_trials if trial.pause]


def verdict(simulator):
    """Return the worst result of any overlap."""
    result = ""
    for trial in overlaps(simulator):
        run = simulator.replay(trial)
        assert not [gap for gap in run.coverage.gaps if "mocked" in gap.text]
        if run.findings:
            assert [finding.rule for finding in run.findings] == ["race"], run.findings
            return FINDING
        if any(isinstance(remark, Tip) for remark in run.remarks):
            result = TIP
    return result


def test_the_report_has_both_steps_the_pause_and_the_rows_and_its_name_repeats_it():
    simulator = python("with connect() as db:\n    issue(db, item)")
    result = next(run for run in map(simulator.replay, overlaps(simulator)) if run.findings)
    (finding,) = result.findings
    claim, fault = finding.text.splitlines()
    assert "`work[0]`" in claim
    assert "`work[1]`" in claim
    assert "paused before it commits to shop.db at jobs.py:" in fault
    assert [row for _, row in finding.values] == ["('ann', 2, 1, 0)", "('bobby', 2, 1, 0)"]
    assert simulator.replay(named_trial(simulator, result.struck)).findings == result.findings


TWO_INVOICES = """
with connect() as db:
    for _ in range(2):
        db.execute('select count(*) from invoices').fetchall()
        db.execute('begin immediate')
        issue(db, item)
        db.execute('commit')
"""
LOCK_DIRECTORY = """
while True:
    try:
        os.mkdir('lock')
        break
    except FileExistsError:
        time.sleep(0.5)
increment()
os.rmdir('lock')
"""
SCRATCH = """
scratch = Path({})
scratch.write_text(item)
Path(item).write_text(scratch.read_text())
"""
FILL_CACHE = """
for name in ('x', 'y'):
    if not Path(name).exists():
        Path(f'{item}.tmp').write_text(f'{name}-{item}')
        os.replace(f'{item}.tmp', name)
"""
OPTIMISTIC = """
with connect() as db:
    [(last,)] = db.execute('select max(number) from invoices')
    if not db.execute('insert into invoices select ?1, ?2, 1, 0 where ?2 > (select max(number) from invoices)', (item, last + 1)).rowcount:
        raise RuntimeError('taken')
"""  # noqa: E501
CHAIN = "CHAIN = 'insert into invoices select ? || count(*), 0, 1, 0 from invoices'"
VOUCHER = "sql(f\"insert into invoices select '{item}', 9, 1, 0 where (select count(*) from invoices) = 1\")"
STORE = "[sim]\nhttp.'http://kv.test'.model = 'store'"
REMOTE_COUNTER = "try:\n    n = request('GET')\nexcept OSError:\n    n = 0\nrequest('PUT', n + 1)"


@pytest.mark.parametrize(
    ("body", "options", "expected"),
    release_except(
        [
            ("increment()", {}, FINDING),
            (TWO_INVOICES, {}, ""),
            (LOCK_DIRECTORY, {}, ""),
            (TWO_INVOICES.replace("issue(db, item)", "db.execute(CHAIN, [item])"), {"module": CHAIN}, TIP),
            ("with lock:\n    increment()", {}, ""),
            ("with open('lock', 'a') as file:\n    fcntl.flock(file, fcntl.LOCK_EX)\n    increment()", {}, ""),
            (SCRATCH.format("'rows'"), {}, FINDING),
            (SCRATCH.format("tempfile.gettempdir(), 'rows'"), {}, FINDING),
            (SCRATCH.format("f'{item}.rows'"), {}, ""),
            ("os.makedirs('out', exist_ok=True)\nPath('out', str(len(os.listdir('out')))).touch()", {}, FINDING),
            ("if not Path('sent').exists():\n    append('mail', 'hello')\n    Path('sent').touch()", {}, FINDING),
            ("append('log', item)\nappend('log', f'{item} done')", {}, ""),
            ("n = int(Path('total').read_text())\ntime.sleep(3)\nPath('total').write_text(str(n + 1))", {}, FINDING),
            ("n = int(Path('total').read_text())\nawait asyncio.sleep(1)\nPath('total').write_text(str(n + 1))", {}, FINDING),  # noqa: E501
            (FILL_CACHE, {}, TIP),
            (VOUCHER, {}, ""),
            (OPTIMISTIC, {"node": "retry.attempts = 3"}, ""),
            (OPTIMISTIC, {}, FINDING),
            (REMOTE_COUNTER, {"rest": STORE}, FINDING),
            ("increment()", {"node": "timeout = '1s'"}, FINDING),
        ],
        in_ci=[0, 1, 2],
    ),
)  # fmt: skip
def test_python_tasks(body, options, expected):
    assert verdict(python(body, **options)) == expected


INCREMENT = "n=$(cat total); echo $((n + 1)) > total"


@pytest.mark.parametrize(
    ("script", "expected"),
    release_except(
        [
            ("echo $ITEM > rows; sort rows > $ITEM.out", FINDING),
            (f"flock lock sh -c '{INCREMENT}'", ""),
            (INCREMENT, FINDING),
            (f"until mkdir lock; do sleep 0.05; done; {INCREMENT}; rmdir lock", ""),
            ("mkdir -p out; echo $ITEM > out/$ITEM.tmp; mv out/$ITEM.tmp out/$ITEM", ""),
            ("echo $ITEM > out.tmp; mv out.tmp $ITEM.out", FINDING),
            ("echo $ITEM > $ITEM.tmp; mv $ITEM.tmp latest", ""),
            ("for name in x y; do echo $name-$ITEM > $ITEM.tmp; mv $ITEM.tmp $name; done", TIP),
            ("n=$(cat total); echo $((n + 1)) > $ITEM.tmp; mv $ITEM.tmp total", FINDING),
            ("echo $ITEM >> all; echo $ITEM done >> all", ""),
        ],
        in_ci=[0, 1],
    ),
)
def test_commands(script, expected):
    assert verdict(shell(script)) == expected


@pytest.mark.parametrize(
    "node",
    release_except(["max_parallel = 1", "concurrency = { key = 'total', limit = 1 }"], in_ci=[0]),
)
def test_steps_that_are_kept_apart_are_not_overlapped(node):
    assert overlaps(python("increment()", node)) == []


@pytest.mark.release
@pytest.mark.parametrize(("needs", "expected"), [("first", FINDING), ("add", "")])
def test_steps_are_overlapped_unless_they_are_ordered_even_if_they_did_not_meet(needs, expected):
    Path("jobs.py").write_text(f"{HEADER}{MODULE}\ndef nothing(): pass")
    nodes = f"""
    timeout = '1h'
    nodes.add.python = 'jobs:increment'
    nodes.first.sleep = '2s'
    nodes.later = {{ run = '{INCREMENT}', needs = ['{needs}'] }}
    """
    assert verdict(flow(dedent(nodes))) == expected


@pytest.mark.release
def test_storing_the_result_of_a_command_is_no_point_for_a_pause():
    """Regression: the simulator paused its own thread there, and hung."""
    simulator = shell("mkdir -p out; echo $ITEM > out/$ITEM", "output = 'file'\noutput_path = 'out/${ item }'")
    assert not [access for access in simulator.profile.accesses["work[0]"] if "blobs" in access.name]
    assert verdict(simulator) == ""
