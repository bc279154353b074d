"""A real task is repeated after a lost result, and must leave the same state."""

import sys
from pathlib import Path

import pytest
from attrs import evolve

from graft.errors import UsageError
from graft.sim.flow.sweep import FlowSweep
from graft.testing import simulate
from tests.sim.real_flows import findings, real_flow, simulator_of

TABLE = "create table if not exists t(id integer primary key autoincrement, k unique, v);"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("inbox").mkdir()
    for name in "abc":
        Path("inbox", name).write_text("1\n")


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("body", "problem"),
    [
        (f"sql('{TABLE} insert into t(v) values (1), (2)')", "left 4 rows instead of 2 in shop.db:t"),
        (
            f"sql('{TABLE} insert or ignore into t values (1, 1, 9); update t set v = v - 1')",
            "left (1, 7) instead of (1, 8) in shop.db:t",
        ),
        (
            f"sql('{TABLE} insert into t(k) values (1)')",
            "every retry raised IntegrityError: UNIQUE constraint failed: t.k",
        ),
        ("append('inbox/a', datetime.now())", "left 3 lines instead of 2 in inbox/a"),
        ("append('inbox/a' if Path('seen').exists() else 'seen', 2)", "left 2 lines instead of 1 in inbox/a"),
        (
            "Path('part-2' if Path('part-1').exists() else 'part-1').touch()",
            "left 2 new files instead of 1, such as part-2",
        ),
        ("min(Path('inbox').iterdir()).unlink()", "left 2 deleted files instead of 1, such as inbox/b"),
    ],
)
def test_a_harmful_retry_is_described(body, problem):
    assert problem in findings(real_flow(body))


@pytest.mark.matrix
@pytest.mark.parametrize(
    "body",
    [
        f"sql('{TABLE} replace into t(k, v) values (1, current_timestamp)')",
        f"sql('pragma journal_mode = wal; {TABLE} replace into t(k, v) values (1, random())')",
        "sql('create virtual table if not exists f using fts5(a); delete from f; insert into f values (1)')",
        "Path('out.gz').write_bytes(gzip.compress(b'x', mtime=int(Path('out.gz').exists())))",
        "append(ctx.scratch / 'notes', 1); append('task.log', 1)",
    ],
)
def test_a_harmless_retry_is_accepted(body):
    assert findings(real_flow(body, sim="ignore = ['*.log']")) == ""


@pytest.mark.release
@pytest.mark.parametrize(
    ("condition", "problem"), [("", ""), ("if not Path('done').exists(): ", "left 2 lines instead of 1 in out")]
)
def test_an_interrupted_task_is_compared_with_the_fault_free_run(condition, problem):
    write = f"{condition}append('out', 1)" if condition else "Path('out').write_text('1')"
    simulator = real_flow(f"{write}\nawait trio.sleep(2)\nPath('done').touch()", module="import trio")
    assert findings(simulator) == ""
    trials = (simulator.trial(seed) for seed in range(200))
    crash = next(
        trial
        for trial in trials
        if len(trial.faults) == 1 and trial.faults[0].kind in ("crash", "outage") and trial.faults[0].delay_us > 20_000
        if trial.faults[0].point < 2
    )
    result = simulator.replay(crash)
    assert any("starts `load` again" in line.text for line in result.story)
    assert "".join(finding.text.splitlines()[0].partition("the run ")[2] for finding in result.findings) == problem


@pytest.mark.release
@pytest.mark.parametrize(("column", "problem"), [("k", ""), ("v", "left 4 rows instead of 3 in shop.db:t")])
def test_concurrent_items_are_not_blamed_for_each_other(column, problem):
    body = f"await trio.sleep(item)\nsql(f'{TABLE} replace into t({column}) values ({{item}})')"
    simulator = real_flow(body, module="import trio", node="for_each = [2, 3, 5]\nwith = { item = '${ item }' }")
    assert findings(simulator, "load[0]:lost_reply").partition("the run ")[2] == problem


@pytest.mark.release
def test_an_undo_is_checked_although_the_fault_free_run_has_none():
    simulator = real_flow(
        "pass",
        module="def restock(): append('stock', 'mug')",
        node="undo = { python = 'real_code:restock' }\n[nodes.ship]\nneeds = ['load']\nrun = 'true'",
        sim="[sim.mock.'load.undo']\nreal = true",
    )
    assert "`load.undo` is not safe to retry" in findings(simulator, "ship:step_error", "load.undo:lost_reply")


@pytest.mark.release
def test_setup_and_snapshot_cover_other_state():
    module = (
        "JOBS = []\ndef state(): return {'jobs': JOBS}\n"
        "def prepare():\n    Path('input').write_text('x')\n    yield\n    JOBS.clear()"
    )
    sim = "setup = 'real_code:prepare'\nsnapshot = 'real_code:state'"
    simulator = real_flow("JOBS.append(Path('input').read_text())", module=module, sim=sim)
    assert findings(simulator).endswith("left 2 items instead of 1 in snapshot.jobs")
    assert (sys.modules["real_code"].JOBS, Path("input").exists()) == ([], False)


@pytest.mark.parametrize(
    ("key", "module", "message"),
    [
        ("setup", "def f(): 1 / 0", "`real_code:f` failed at real_code.py:[0-9]+: ZeroDivisionError"),
        ("setup", "def f(): Path(__file__).with_name('x').touch()", "`real_code:f` cannot be simulated"),
        ("snapshot", "async def f(): pass", "is `async`"),
        ("setup", "async def f(): import asyncio; await asyncio.sleep(1); 1 / 0", "ZeroDivisionError"),
        ("setup", "async def f(): yield 1 / 0", "ZeroDivisionError"),
        ("setup", "f = 1", "is not callable"),
        ("snapshot", "def f(): pass", "returned None"),
        ("snapshot", "def f(): return object()", "`real_code:f` failed: TypeError"),
    ],
)
def test_a_broken_function_is_a_usage_error(key, module, message):
    with pytest.raises(UsageError, match=message):
        findings(real_flow("pass", module=module, sim=f"{key} = 'real_code:f'"))


@pytest.mark.parametrize(
    ("tier", "only", "gaps"),
    [
        (None, None, []),
        (
            None,
            frozenset(),
            [
                "`load` was never repeated in a comparable run, so its idempotency is untested",
                "1 of 1 crash point in real tasks",
            ],
        ),
        ("core", None, ["`load` was mocked despite real = true"]),
    ],
)
def test_an_untested_task_is_a_gap(tier, only, gaps):
    simulator, sweep = real_flow("pass", tier=tier), FlowSweep()
    for seed in (1, 2):
        sweep.add(simulator.run_seed(seed, only))
    assert [gap.text for gap in simulator.coverage_report(sweep).gaps if gap.kind == "real"] == gaps


@pytest.mark.release
def test_a_task_of_a_python_flow_is_real_in_every_seed():
    Path("real_order.py").write_text(
        "from graft import flow, task\n@task\ndef total() -> int: return 4900\n"
        "@flow(sim={'mock': {'total': {'real': True}}})\ndef order(): return {'cents': total()}"
    )
    outputs = []
    simulate("real_order.py", seeds=4, members=1, faults=["crash"]).play(lambda run: outputs.append(run.outputs))
    assert outputs == [{"cents": 4900}] * 4


def test_the_gap_for_a_mocked_command_of_an_async_flow_names_the_remedy():
    Path("real_build.py").write_text(
        "from graft import flow, shell\n"
        "@flow(sim={'mock': {'make': {'real': True}}})\nasync def build(): await shell('true', name='make')"
    )
    simulator = evolve(simulator_of("real_build.py", real=False), hash_seeds=None)  # They take six processes.
    sweep = FlowSweep()
    sweep.add(simulator.run_seed(1, frozenset()))
    (gap,) = (gap for gap in simulator.coverage_report(sweep).gaps if gap.kind == "real")
    assert "`--real` runs commands" in gap.hint


@pytest.mark.release
@pytest.mark.parametrize("later", ["02", "03"], ids=["constant", "real clock"])
def test_a_timestamp_that_varies_only_by_the_second_is_no_finding(monkeypatch, later):
    monkeypatch.setenv("SECOND", "02")
    monkeypatch.setattr("graft.sim.full.idempotency.sleep", lambda _: monkeypatch.setenv("SECOND", later))
    body = "Path('due').write_text('2040-01-01 00:00:' + ('01' if os.path.exists('due') else os.environ['SECOND']))"
    assert bool(findings(real_flow(body))) == (later == "02")
