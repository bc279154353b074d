"""Background tasks, the runs that they start, and whole apps under `play` and `graft sim`."""

import importlib
import json
import os
import shlex
import sqlite3
from contextlib import closing, contextmanager, suppress
from decimal import Decimal
from xml.etree import ElementTree

import pytest

import graft
from graft.errors import RunConflict, UsageError
from graft.testing import OtherRun, play, simulate
from graft.testing.inherited import INHERITED_ENVIRONMENT
from graft.use_cases.simulation.app_settings import AppSettings
from graft.use_cases.simulation.app_targets import check_settings
from graft.use_cases.simulation.declarations import declared_services
from tests.support.terminals import graft_process

app = graft.App("simulated", outbox=lambda: sqlite3.connect("shop.db"))


@pytest.fixture(autouse=True)
def untouched_store(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GRAFT_DATA", str(tmp_path / "store"))
    yield
    assert not (tmp_path / "store").exists()


@app.task
def double(amount: Decimal, factor: int = 2) -> Decimal:
    return amount * factor


@app.task
def caller() -> None:
    double.using(delay="14d").enqueue(Decimal("1.10"))


@app.task(effect="once")
def notify(user: int) -> None: ...


@app.task(retry=graft.Retry(2))
def newsletter(ctx: graft.Context) -> None:
    for user in range(ctx.attempt + 1):
        notify.enqueue(user)
    if ctx.attempt == 1:
        raise ConnectionError


@app.flow
async def cart() -> list[str]:
    return [await graft.signal("item"), await graft.signal("item")]


@app.flow
async def coalescer() -> list[bool | None]:
    return [(await double.using(coalesce="one", delay="1h").aenqueue(Decimal(1))).created for _ in range(2)]


def test_a_background_task_can_be_played():
    assert play(double, params={"amount": "1.10"}, real=True).result() == Decimal("2.20")


def test_a_background_task_enqueues_another_with_a_delay():
    other = play(caller, real=True).other(double)
    assert other.result() == Decimal("2.20")
    assert round(other.calls[0].seconds / 86_400) == 14
    assert play(caller, real=True, mock={double: lambda amount: -amount}).other(double).result() == Decimal("-1.10")


def test_a_retried_task_finds_its_once_tasks():
    assert len(play(newsletter, real=True).others) == 3


def test_a_start_by_name_or_alias_finds_its_run():
    def starts():
        first = graft.start("double", {"amount": Decimal(1)}, alias="one")
        assert double.using(alias="one").enqueue(Decimal(1)).id == first.id
        with pytest.raises(RunConflict):
            double.using(alias="one").enqueue(Decimal(2))

    (other,) = play(caller, real=True, mock={caller: starts}).others
    assert (other.alias, other.result()) == ("one", 2)


def test_starts_with_a_coalesce_key_share_a_run_that_has_not_begun():
    def starts():
        runs = [double.using(coalesce="one").enqueue(Decimal(1)) for _ in range(2)]
        assert [(run.id, run.created) for run in runs] == [(runs[0].id, True), (runs[0].id, False)]
        with pytest.raises(RunConflict):
            double.using(coalesce="one").enqueue(Decimal(2))

    def enqueues_itself(amount):
        created.append(len(created) < 2 and double.using(coalesce="one").enqueue(amount).created)
        return amount

    created = []
    others = play(caller, real=True, mock={caller: starts, double: enqueues_itself}).others
    assert (len(others), created) == (3, [True, True, False])


def test_a_simulated_flow_can_coalesce():
    assert play(coalescer, real=True).result() == [True, False]


@pytest.mark.parametrize("name", [{"id": "ann"}, {"alias": "ann"}])
@pytest.mark.parametrize("exists", [False, True])
def test_signals_arrive_once_and_in_order(name, exists):
    def signals():
        for _ in range(2):
            graft.signal_with_start(cart, "item", "pen", signal_id="first", **name)
        graft.get_run(**name).signal("item", "ink")

    (other,) = play(caller, mock={caller: signals}, answers=[], others=[OtherRun(cart, **name)] * exists).others
    assert other.result() == ["pen", "ink"]


def test_a_task_of_a_dag_starts_runs():
    @graft.flow
    async def twice() -> Decimal:
        return await double(await double(Decimal(1)))

    @graft.task
    def starts() -> None:
        graft.start(twice)

    @graft.flow
    def dag() -> None:
        starts()

    assert play(dag, real=True).other(twice).result() == 4


def test_only_a_committed_transaction_starts_its_run():
    def transactions():
        with closing(sqlite3.connect("shop.db")) as db:
            with suppress(KeyError), db:
                double.using(connection=db).enqueue(Decimal(1))
                raise KeyError
            with db:
                double.using(connection=db).enqueue(Decimal(2))

    assert [other.result() for other in play(caller, real=True, mock={caller: transactions}).others] == [4]
    with closing(sqlite3.connect("shop.db")) as db:
        assert db.execute("SELECT * FROM graft_outbox").fetchall() == []


def test_a_task_that_enqueues_itself_is_stopped():
    def polls():
        caller.using(delay="1h").enqueue()

    assert len(play(caller, mock={caller: polls}).others) == 100


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("params = {}", "applies to one flow"),
        ("flows = 1", "must be a table"),
        ("flows.cart.skip = 1", "true or false"),
        ("flows.crat.skip = true", "no flow or task of that name"),
        ("mock.double = {}\nmock.item = {}\nmock.tripel = {}", "mocks `tripel`"),
        ("[", "pyproject.toml"),
    ],
)
def test_invalid_settings_are_refused(tmp_path, line, problem):
    (tmp_path / "pyproject.toml").write_text(f"[tool.graft.sim]\n{line}\n")
    with pytest.raises(UsageError, match=problem):
        check_settings(AppSettings.read(), app.flows)


REAL_URL = "postgresql:///real?host=/nonexistent"
STORE = """
import os, graft

assert "real" not in os.environ["SHOP_URL"]
app = graft.App("store")

@graft.task
def count() -> int:
    return 1

@app.flow
def stock():
    return {"count": count()}
"""
EARLY_READER = """
import os, graft

URL = os.environ["SHOP_URL"]
app = graft.App("reader")

@graft.task
def read_url() -> str:
    return URL

@app.flow
async def job() -> str:
    return await read_url()
"""


@pytest.fixture
def settings(tmp_path, monkeypatch):
    """Declare a service whose variable the test seems to have inherited."""
    monkeypatch.setenv("SHOP_URL", REAL_URL)
    monkeypatch.setitem(INHERITED_ENVIRONMENT, "SHOP_URL", REAL_URL)
    file = tmp_path / "pyproject.toml"
    file.write_text('[tool.graft.sim]\nservices.SHOP_URL = "postgresql"\nmock.count.returns = 7\n')
    (tmp_path / "stock_app.py").write_text(STORE)
    return file


@contextmanager
def failing_lifespan():
    raise AssertionError("entered")
    yield


def test_play_takes_the_services_and_the_lifespan_of_the_app(settings):
    urls = []
    play(caller, mock={caller: lambda: urls.append(os.environ["SHOP_URL"])})
    assert urls[0] != REAL_URL
    with pytest.raises(UsageError, match="real tasks could reach SHOP_URL"):
        play(caller, real=True)
    settings.write_text(f'tool.graft.sim.lifespan = "{__name__}:failing_lifespan"')
    with pytest.raises(AssertionError, match="entered"):
        play(caller, real=True).result()


@pytest.mark.parametrize("is_named", [False, True])
@pytest.mark.parametrize("is_replaced_first", [False, True])
def test_play_needs_a_url_that_was_replaced_before_the_app_was_imported(
    settings, monkeypatch, is_replaced_first, is_named
):
    name = f"early_reader_{is_replaced_first}_{is_named}"
    settings.with_name(f"{name}.py").write_text(EARLY_READER)
    monkeypatch.syspath_prepend(settings.parent)
    if is_replaced_first:
        monkeypatch.setenv("SHOP_URL", "postgresql:///test")
    module = importlib.import_module(name)
    monkeypatch.setenv("SHOP_URL", "postgresql:///test")
    flow = f"{name}:job" if is_named else module.job
    if is_replaced_first:
        assert play(flow, real=True).result() == "postgresql:///test"
    else:
        with pytest.raises(UsageError, match="real tasks could reach SHOP_URL"):
            play(flow, real=True)


def test_a_flow_that_is_named_directly_has_the_settings_of_its_app(settings, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path.parent)
    flow = f"{tmp_path}/stock_app.py:stock"
    assert declared_services(flow) == (("SHOP_URL", "postgresql"),)
    outputs = []
    simulate(flow, seeds=5, tier="core").play(lambda run: outputs.append(run.outputs))
    assert {"count": 7} in outputs


FAILING = """
import graft

@graft.flow(sim={"params": {"given": 1}})
async def job(given: int, missing: int) -> None:
    raise ValueError
"""


def test_a_param_that_equals_the_generated_example_is_not_called_invented(tmp_path):
    (tmp_path / "failing_job.py").write_text(FAILING)
    with pytest.raises(UsageError, match="has invented the param `missing`\n"):
        simulate("failing_job.py:job", seeds=1, tier="core").play()


SHOP = """
import sqlite3
from pathlib import Path
import graft

app = graft.App("shop", outbox=lambda: sqlite3.connect("shop.db"))

def set_up():
    sqlite3.connect("shop.db").execute("CREATE TABLE orders (id INTEGER PRIMARY KEY)")

def was_mailed(order: int):
    return Path(f"mail-{order}").exists()

@app.task(effect="once", check=was_mailed)
def mail(order: int, subject: str = "Hello") -> None:
    assert subject == "Hello"
    Path(f"mail-{order}").touch()

@app.task
def atomic(order: int) -> None:
    assert order == 7
    with sqlite3.connect("shop.db") as db:
        if db.execute("INSERT OR IGNORE INTO orders VALUES (?)", [order]).rowcount:
            mail.using(connection=db).enqueue(order)

@app.task
def lossy(order: int) -> None:
    with sqlite3.connect("shop.db") as db:
        is_new = db.execute("INSERT OR IGNORE INTO orders VALUES (?)", [order]).rowcount
    if is_new:
        mail.enqueue(order)

@app.flow
def nightly() -> None:
    atomic(7)

@app.task
def broken() -> None:
    raise ValueError

@app.flow
async def legacy() -> None: ...
"""
SETTINGS = """
[tool.graft.sim]
setup = "shop:set_up"
mock.broken.latency = "1s"
flows.atomic.params = { order = 7 }
flows.legacy.skip = true
"""


@pytest.mark.release
def test_an_app_is_simulated_with_all_its_flows_and_tasks(tmp_path):
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "pyproject.toml").write_text(SETTINGS)
    code, out, err = graft_process("sim", "shop:app", "--real", "--seeds=8", "--json", "--junit=r.xml", cwd=tmp_path)
    *records, summary = map(json.loads, out.splitlines())
    expected = dict.fromkeys(["mail", "atomic", "nightly"], "passed")
    expected |= {"lossy": "failed", "broken": "error", "legacy": "skipped"}
    assert (code, summary["flows"]) == (1, expected), out + err
    report = ElementTree.parse(tmp_path / "r.xml").getroot()
    assert (len(report), report.get("failures")) == (6, "2")

    rerun = next(record["again"] for record in records if record["flow"] == "lossy")
    code, out, err = graft_process(*shlex.split(rerun)[1:], cwd=tmp_path)
    assert (code, "`lossy` is not safe to retry" in out) == (1, True), out + err


BATCHES = """
import sqlite3
import graft

app = graft.App("batches", outbox=lambda: sqlite3.connect("shop.db"))

def set_up():
    sqlite3.connect("shop.db").executescript("CREATE TABLE mails (user); CREATE TABLE issues (id PRIMARY KEY)")

@app.task
def mail(user: int) -> None:
    with sqlite3.connect("shop.db") as db:
        db.execute("INSERT INTO mails SELECT ?1 WHERE ?1 NOT IN (SELECT user FROM mails)", [user])

def publish(in_transaction):
    calls = [mail.prepare(user) for user in (1, 2)]
    with sqlite3.connect("shop.db") as db:
        is_new = db.execute("INSERT OR IGNORE INTO issues VALUES (1)").rowcount
        if is_new and in_transaction:
            mail.using(connection=db).enqueue_many(calls)
    if is_new and not in_transaction:
        mail.enqueue_many(calls)

@app.task
def atomic() -> None:
    publish(True)

@app.task
def lossy() -> None:
    publish(False)
"""


@pytest.mark.release
def test_the_simulator_crashes_a_task_during_its_batch(tmp_path):
    (tmp_path / "batches.py").write_text(BATCHES)
    (tmp_path / "pyproject.toml").write_text('[tool.graft.sim]\nsetup = "batches:set_up"\nflows.mail.skip = true\n')
    _, out, err = graft_process("sim", "batches:app", "--real", "--seeds=8", "--json", cwd=tmp_path)
    verdicts = json.loads(out.splitlines()[-1])["flows"]
    assert verdicts == {"mail": "skipped", "atomic": "passed", "lossy": "failed"}, out + err


OUTSIDE = """
import subprocess
import graft

app = graft.App("outside")

@app.task
def spawn() -> None:
    subprocess.run(["true"])

@app.task
def compute() -> None: ...

@app.flow
async def mixed() -> None:
    await compute()
    await spawn()
"""


@pytest.mark.release
def test_the_closing_list_of_an_app_shows_the_gaps_of_a_flow_that_passed(tmp_path):
    (tmp_path / "outside.py").write_text(OUTSIDE)
    (tmp_path / "pyproject.toml").write_text("[tool.graft.sim]\nflows.spawn.skip = true\nflows.compute.skip = true\n")
    code, out, err = graft_process("sim", "outside:app", "--real", "--seeds=2", cwd=tmp_path)
    assert code == 0, out + err
    (verdict,) = [line for line in out.splitlines() if line.startswith("no violations, but ")]
    assert "coverage gap" in verdict
    assert f"passed   mixed: {verdict}" in out.splitlines()


RECORD_STARTS = """
import contextlib, sys

with contextlib.suppress(OSError), open("starts", "a") as starts:  # A confined process cannot write here.
    print(*sys.orig_argv[1:6], file=starts)
"""
SMALL = """
import graft

app = graft.App("small")

@graft.task
def compute() -> None: ...

@app.flow
async def main() -> None:
    await compute()
"""


@pytest.mark.slow
def test_the_sweep_of_an_app_starts_each_flow_once(tmp_path):
    (tmp_path / "small.py").write_text(SMALL)
    (tmp_path / "sitecustomize.py").write_text(RECORD_STARTS)
    variables = {"PYTHONPATH": str(tmp_path)}
    code, out, err = graft_process("sim", "small:app", "--real", "--seeds=1", "--jobs=1", cwd=tmp_path, env=variables)
    assert (code, "passed   main" in out) == (0, True), out + err
    assert (tmp_path / "starts").read_text().count("-m graft sim small:app.main") == 1


WAITS = """
import graft

app = graft.App("waits")

@app.task
def double(n: int = 1) -> int:
    return 2 * n

@app.flow
async def cool_off() -> None:
    await graft.sleep("1h")

@app.flow
async def wait() -> None:
    await graft.sleep("1h")
"""


@pytest.mark.release
@pytest.mark.parametrize("has_task", [True, pytest.param(False, marks=pytest.mark.release)])
def test_a_real_sweep_of_an_app_fails_only_if_none_of_its_flows_reaches_a_task(tmp_path, has_task):
    (tmp_path / "waits.py").write_text(WAITS if has_task else WAITS.replace("@app.task", ""))
    code, out, err = graft_process("sim", "waits:app", "--real", "--seeds=1", "--junit=junit.xml", cwd=tmp_path)
    assert code == (0 if has_task else 1), out + err
    assert ("reached no task" in out) != has_task
    assert ("<failure" in (tmp_path / "junit.xml").read_text()) != has_task
