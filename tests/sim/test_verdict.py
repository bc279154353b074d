"""A pass says what it is worth: the real tasks, those that were never reached, fakes and invented values."""

import functools
import json
import socket
import sys
from contextlib import closing
from pathlib import Path
from textwrap import dedent

import pytest

from graft.errors import UsageError
from graft.sim.flow.sweep import FlowSweep
from graft.sim.in_process import hash_seeds
from graft.testing import simulate
from graft.testing.simulation import TestedFlow
from tests.sim.real_flows import simulator_of, small_working_directory  # noqa: F401
from tests.support.matrices import release_except
from tests.support.terminals import graft_process

HEADER = "import functools, socket, graft\nfrom graft import flow, task\n"
PROFILE = """
@task
def profile() -> dict:
    socket.create_connection({address})
    return {{"plan": "free"}}

@task
def greet() -> None: ...

@flow(sim={sim})
async def main():
    {body}
"""


@pytest.fixture(autouse=True)
def isolated_imports(monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(hash_seeds, "HASH_SEEDS", ())
    yield
    for name in ("judged", "judged_tools"):
        sys.modules.pop(name, None)


@pytest.fixture
def needs_server():
    """Return a function that makes a flow whose task `profile` connects to a server that it has not declared."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield lambda body, sim=None: PROFILE.format(address=server.getsockname(), body=body, sim=sim or {})


def write(source):
    Path("judged.py").write_text(HEADER + dedent(source))
    return "judged.py:main"


def assess(source, *, real=False):
    """Return the coverage of the run without faults, and the gaps that fail it."""
    with closing(TestedFlow.of(write(source), 1, (), None, real=real).simulator) as simulator:
        sweep = FlowSweep()
        sweep.add(simulator.baseline)
        return simulator.coverage_report(sweep), simulator.coverage_gaps(sweep)


def failure_of(source, *, real=False):
    with pytest.raises(UsageError) as raised:
        assess(source, real=real)
    return raised.value.message, raised.value.hint


# Real and mocked tasks


@pytest.mark.parametrize(
    ("body", "sim", "tasks", "fails"),
    release_except(
        [
            ("await profile()", {}, {"real": 0, "of": 1}, True),
            ("await profile(); await greet()", {}, {"real": 1, "of": 2}, True),
            ("await profile()", {"mock": {"profile": {"real": False}}}, {"real": 0, "of": 1}, False),
            ("await profile(); await greet()", {"mock": {"greet": {"real": False}}}, {"real": 0, "of": 2}, True),
        ],
        in_ci=(1,),
    ),
)
def test_real_fails_if_it_had_to_mock_a_task(needs_server, body, sim, tasks, fails):
    report, missing = assess(needs_server(body, sim), real=True)
    assert report.tasks == tasks
    assert missing == ["--real had to mock `profile`, which only `real = false` allows"] * fails


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ("(await profile()) if graft.now().year < 2000 else None", "no run led to `profile`"),
        ("await graft.sleep(1)", "the flow called no Python task or command"),
    ],
)
def test_a_real_sweep_that_reaches_no_task_fails_and_says_why(needs_server, body, reason):
    (failure,) = assess(needs_server(body), real=True)[1]
    assert failure.startswith(f"--real reached no task: {reason}")
    assert assess(needs_server(body))[1] == []


@pytest.mark.release
def test_the_verdict_of_a_sweep_that_reaches_no_task_is_a_failure(needs_server):
    flow = write(needs_server("(await profile()) if graft.now().year < 2000 else None"))
    code, out, err = graft_process("sim", flow, "--real", "--seeds=1", cwd=Path.cwd())
    assert code == 1, err
    assert out.startswith("failed, because --real could not run every task")
    assert graft_process("sim", flow, "--real", "--seed=0", cwd=Path.cwd())[0] == 0


@pytest.mark.parametrize(
    "broken",
    [
        "environment.RunEnvironment._examine_imports",
        "environment.RunEnvironment.start_call",
        "environment.snapshot_files",
        "real_tasks._relocate",
        "effects.EffectObserver.stamp",
    ],
)
@pytest.mark.release
def test_an_error_in_the_simulator_is_not_blamed_on_the_task(needs_server, monkeypatch, broken):
    def fail(*arguments):
        raise TypeError("planted")

    monkeypatch.setattr(f"graft.sim.full.{broken}", fail)
    with pytest.raises(AssertionError, match=r"internal error in Graft: TypeError in fail, .*: planted"):
        simulate(write(needs_server("await greet()")), seeds=2, members=1, real=True).play()


@pytest.mark.release
@pytest.mark.parametrize("option", ["--seeds=1", "--seed=0"])
def test_every_report_says_that_no_task_ran(needs_server, option):
    flow = write(needs_server("await profile()"))
    reports = ("--json", "--junit=sim.xml", "--html=sim.html")
    code, out, err = graft_process("sim", flow, "--real", option, "--members=1", *reports, cwd=Path.cwd())
    assert code == 1, err
    record = json.loads(out.splitlines()[-1])
    assert record["coverage"]["tasks"] == {"real": 0, "of": 1}
    assert record["not_tested"] == ["--real had to mock `profile`, which only `real = false` allows"]
    assert any("[sim.services]" in gap["hint"] for gap in record["coverage"]["gaps"])
    assert 'failures="1"' in Path("sim.xml").read_text()
    for file in ("sim.xml", "sim.html"):
        assert "could not run every task; 0 of 1 task ran for real" in Path(file).read_text()


@pytest.mark.release
def test_simulate_fails_if_it_had_to_mock_a_task(needs_server):
    with pytest.raises(AssertionError, match="had to mock `profile`, which only `real = false` allows"):
        simulate(write(needs_server("await profile()")), seeds=1, members=1, real=True).play()


# Tasks that were never reached

TOOLS = """
from graft import task

@task
def by_module(): ...
@task
def by_import(): ...
@task
def reached(): ...
@task
def same_name_as_a_field(): ...
"""
ROUTES = """
import judged_tools

@task
def direct(): ...
@task
def in_helper(): ...
@task
def in_table(): ...
@task
def in_closure(): ...
@task
def in_method(): ...
@task
def in_sub_flow(): ...
@task
def configured(): ...
@task
def as_undo(): ...
@task
def renamed(): called_by_a_task()
@task
def called_by_a_task(): ...
@task
def in_unused_method(): ...
@task
def unrelated(): ...

async def helper(): await in_helper()
def wrap(step):
    async def call(): await step()
    return call
class Desk:
    async def serve(self): await in_method()
    async def unused(self): await in_unused_method()
@flow
async def child(): await in_sub_flow()
@flow
async def other(): await unrelated()

TABLE = {"a": [functools.partial(in_table)], "b": configured.using(timeout="1s")}
wrapped = wrap(in_closure)

@flow
async def main(kind: str = ""):
    await renamed.using(name="first")()
    await judged_tools.reached()
    if kind:
        from judged_tools import by_import
        async def nested(): await direct().undo(as_undo)
        await nested(), helper(), TABLE[kind], wrapped(), Desk().serve(), child(), by_import()
        await judged_tools.by_module(kind.same_name_as_a_field, "unrelated")
"""


def test_the_tasks_that_a_flow_can_call_but_never_reached_are_gaps():
    Path("judged_tools.py").write_text(TOOLS)
    report, _ = assess(ROUTES)
    expected = "as_undo by_import by_module configured direct in_closure in_helper in_method in_sub_flow in_table"
    assert sorted(gap.subject for gap in report.gaps) == sorted(report.never_ran) == expected.split()
    assert report.tasks == {"real": 0, "of": 12}


DESK = """
@task
def refund(): ...

@flow(sim=%s)
async def main():
    request = await anext(graft.requests("ask", str))
    if request.data == "refund":
        await refund()
    await request.reply()
"""


def test_an_unreached_task_fails_a_strict_simulation():
    with pytest.raises(AssertionError, match=r"`refund` \(judged.py:4\) never ran"):
        simulate(write(DESK % {}), seeds=1, strict=True).play()


def test_the_hint_for_an_unreached_task_names_the_request():
    (gap,) = assess(DESK % {})[0].gaps
    assert "the request `ask`, supply that: [sim.mock.ask] returns = …" in gap.hint


def test_a_supplied_request_closes_the_gap():
    results = []
    simulate(write(DESK % {"mock": {"ask": {"returns": "refund"}}}), seeds=1, strict=True).play(results.append)
    trace = "\n".join(line.text for line in results[0].story)
    assert "request: ask" in trace
    assert "request:ask" not in trace


# Fakes

FAKES = """
import pathlib, unittest.mock
STORE = {}
client = None

def install():
    global client
    client = unittest.mock.Mock()
def library_state(): return getattr(functools, "_fake", 0)
def file_state(): return pathlib.Path("state").read_text()
def restore():
    yield
    vars(functools).pop("_fake", None)

@task
def provision(): %s

@flow(sim=%s)
async def main(): await provision()
"""


@pytest.mark.parametrize(
    ("body", "sim", "is_gap"),
    release_except(
        [
            ("STORE['done'] = True", {"setup": "judged:install"}, True),
            ("client.send()", {"setup": "judged:install"}, True),
            ("functools._fake = 1", {"setup": "judged:restore", "snapshot": "judged:library_state"}, True),
            (
                "pathlib.Path('state').write_text('a')",
                {"setup": "judged:install", "snapshot": "judged:file_state"},
                False,
            ),
            ("STORE['cached'] = True", {}, False),
        ],
        in_ci=(0,),
    ),
)
def test_a_task_that_uses_a_fake_is_a_gap(body, sim, is_gap):
    report, _ = assess(FAKES % (body, sim), real=True)
    assert [gap.subject for gap in report.gaps if gap.kind == "fake"] == ["provision"] * is_gap


# Invented values


def test_a_failure_on_an_invented_result_says_why_the_task_was_mocked(needs_server):
    message, hint = failure_of(needs_server("return (await profile())['plan']"), real=True)
    assert "on invented values: python.KeyError: no key 'plan'" in message
    assert "the flow may be correct, because the simulator has invented the result of `profile`" in hint
    assert "`profile` was mocked: judged, line 6, connects to 127.0.0.1" in hint
    assert '@flow(sim={"mock": {"profile": {"returns": …}}})' in hint


def test_a_failure_names_invented_signals_and_params():
    source = "@flow\nasync def main(user: str):\n    return int(await graft.signal('item', returns=str))"
    _, hint = failure_of(source)
    assert 'supply the signal `item`: @flow(sim={"mock": {"item_step": {"returns": …}}})' in hint
    assert '@flow(sim={"params": {"user": …}})' in hint


def test_a_failure_of_real_code_is_not_blamed_on_invented_values():
    source = "@task\ndef divide(): 1 / 0\n@flow\nasync def main(): await divide()"
    message, hint = failure_of(source, real=True)
    assert "invented" not in message + hint
    assert '{"divide": {"real": False}}' in hint


CREDIT = """
import contextlib, {driver}

def sql(statement, *values):
    with contextlib.closing({driver}.connect("bank.db")) as db:
        rows = db.execute(statement, values).fetchall()
        db.commit()
        return rows

def create():
    sql("create table accounts as select 'acct-7' as id, 0 as cents")
    sql("create table audit (account text primary key)")

@task
def audit(account: str) -> None:
    sql("insert or ignore into audit values (?)", account)

@task
def credit(account: str) -> None:
    {body}

@flow(sim={{"setup": "judged:create", "params": {params}}})
{keyword} main(account: str):
    {wait}audit(account)
    {wait}credit(account)
"""
UPDATE = 'sql("update accounts set cents = cents + 5 where id = ?", account)'


def credit_flow(body=UPDATE, params=None, driver="sqlite3", is_dag=False):
    syntax = {"keyword": "async def", "wait": "await "}
    if is_dag:
        syntax = {"keyword": "def", "wait": ""}
    return CREDIT.format(body=body, params=params or {}, driver=driver, **syntax)


@pytest.mark.release
@pytest.mark.parametrize(
    ("options", "is_gap"),
    release_except(
        [
            ({}, True),
            ({"body": 'sql("insert into accounts values (?, 5)", account)'}, False),
            ({"is_dag": True}, True),
            ({"driver": "duckdb"}, True),
            ({"body": f'if sql("select 1 from accounts where id = ?", account): {UPDATE}'}, True),
            ({"params": {"account": "acct-7"}}, False),
            ({"params": {"account": "closed"}}, False),
        ],
        in_ci=(0, 1),
    ),
)
def test_an_invented_param_that_matches_no_row_is_a_gap(options, is_gap):
    report, _ = assess(credit_flow(**options), real=True)
    gaps = [gap for gap in report.gaps if "has invented the param `account`" in gap.text]
    assert [gap.subject for gap in gaps] == ["credit"] * is_gap
    assert all("setup = " in gap.hint and "params = { account = … }" in gap.hint for gap in gaps)


@pytest.mark.release
@pytest.mark.parametrize(("params", "is_gap"), [({}, True), ({"account": "acct-7"}, False)])
def test_an_invented_param_is_a_gap_if_a_run_has_too_many_calls_to_record(monkeypatch, params, is_gap):
    monkeypatch.setattr("graft.sim.full.changes.MAX_CALLS", 1)
    report, _ = assess(credit_flow(params=params), real=True)
    assert any(gap.subject == "credit" and "invented" in gap.text for gap in report.gaps) == is_gap


def test_the_change_of_an_overlapping_task_does_not_hide_an_invented_param():
    source = "import trio\n" + credit_flow(f"await trio.sleep(60); {UPDATE}", is_dag=True)
    source = source.replace("def credit", "async def credit").replace("def audit", "async def audit")
    source = source.replace('sql("insert or', 'await trio.sleep(60); sql("insert or')
    report, _ = assess(source, real=True)
    assert any(gap.subject == "credit" and "invented" in gap.text for gap in report.gaps)


def test_an_invented_param_is_no_gap_without_a_database():
    source = "@task\ndef greet(user: str): ...\n@flow\nasync def main(user: str): await greet(user)"
    report, _ = assess(source, real=True)
    assert [gap for gap in report.gaps if "invented" in gap.text] == []


@pytest.mark.release
@pytest.mark.parametrize(
    ("params", "reason"), [({}, "no change was traced"), ({"account": "acct-7"}, "not safe to retry")]
)
def test_an_unsafe_update_fails_a_strict_simulation(params, reason):
    with pytest.raises(AssertionError, match=reason):
        simulate(write(credit_flow(params=params)), seeds=12, real=True, strict=True).play()


# Libraries and apps


def test_a_library_may_keep_the_thread_function_of_an_earlier_run():
    source = """
    import trio
    @task
    async def work():
        await vars(functools).setdefault("_run_sync", trio.to_thread.run_sync)(int)
    @flow
    async def main(): await work()
    """
    try:
        report, _ = assess(source, real=True)
    finally:
        vars(functools).pop("_run_sync", None)
    assert report.tasks == {"real": 1, "of": 1}


def test_the_async_task_of_an_app_runs_on_asyncio_and_its_threads_have_no_loop():
    source = """
    import asyncio
    async def query(): assert await asyncio.to_thread(asyncio._get_running_loop) is None
    # Like Django's ORM, this does not show which loop it needs.
    library = functools.partialmethod(query)
    app = graft.App("judged")
    @task
    async def work():
        await library.func()
    @app.flow
    async def main(): await work()
    """
    assert assess(source, real=True)[0].tasks == {"real": 1, "of": 1}


@pytest.mark.release
def test_a_real_task_that_waits_forever_reaches_its_timeout():
    source = """
    import asyncio
    @task(timeout="30s")
    async def work(): await asyncio.Future()
    @flow
    async def main():
        try: await work()
        except TimeoutError: pass
    """
    with closing(TestedFlow.of(write(source), 1, (), None, real=True).simulator) as simulator:
        assert (simulator.baseline.status, simulator.baseline.findings) == ("succeeded", ())


# Errors of a flow's function


def test_an_uncaught_timeout_ends_the_run_in_the_full_tier():
    source = "@flow\nasync def main(): await graft.signal('paid', timeout='1h')"
    with closing(TestedFlow.of(write(source), 1, ["no_answer"], "full").simulator) as simulator:
        result = next(run for run in map(simulator.run_seed, range(20)) if run.fired["no_answer"])
    assert (result.status, result.findings) == ("failed", ())


def test_an_option_that_is_none_gets_a_hint_that_fits():
    with pytest.raises(AssertionError, match=r"(?s)`timeout` is None.*omit the option"):
        simulate(write("@flow\nasync def main(): await graft.signal('paid', timeout=None)"), seeds=1).play()


@pytest.mark.release
@pytest.mark.parametrize(("probability", "is_gap"), [(1, True), (0, False)])
def test_final_invariants_are_a_gap_if_no_run_finishes(probability, is_gap):
    sim = {"invariant": [{"eventually": "count('greet') == 1"}], "mock": {"go": {"fails": {"no_answer": probability}}}}
    flow = write(f"""
        @task
        def greet() -> None: ...

        @flow(sim={sim})
        async def main():
            await graft.signal("go")
            await greet()
    """)
    options = ("--seeds=2", "--tier=core", "--faults=no_answer")
    _, out, err = graft_process("sim", flow, "--trace", *options, cwd=Path.cwd())
    assert ("invariants were never checked" in out) == is_gap, out + err
    assert ("2 succeeded" in out) != is_gap


@pytest.mark.release
def test_a_real_sweep_of_only_http_steps_passes():
    Path("flow.toml").write_text("nodes.fetch.http = 'https://example.org/rates'")
    simulator = simulator_of("flow.toml")
    assert simulator.unreached_code() == []


@pytest.mark.release
@pytest.mark.parametrize(
    ("read", "has_tip"),
    [
        ("Path('cursor').read_text()", True),
        ("Path('done').exists()", True),
        ("len(list(Path().glob('d*')))", True),
        ("Path('settings').read_text()", False),
        ("len(str(Path('settings').resolve()))", False),
    ],
)
def test_a_flow_that_reads_a_file_that_its_task_writes_gets_a_tip(read, has_tip):
    for name in ("cursor", "settings"):
        Path(name).write_text("1")
    source = f"""
    from pathlib import Path

    @task
    def advance(to: int) -> None:
        Path("cursor").write_text(str(to))
        Path("done").touch()

    @flow
    async def main():
        await advance(int({read}) + 1)
    """
    remarks = simulator_of(write(source)).run_seed(3).remarks
    assert any("depends on files that its tasks change" in str(remark) for remark in remarks) == has_tip
