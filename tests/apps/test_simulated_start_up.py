"""Real tasks in `graft sim` and `play` have the surroundings that `graft worker` gives them."""

import asyncio
import re
import subprocess
import sys
import threading
from contextlib import asynccontextmanager
from contextvars import ContextVar
from types import SimpleNamespace

import pytest

import graft
from graft.sim.services.servers import scheme_of
from graft.testing import play
from tests.support.forking import forked
from tests.support.terminals import graft_process

app = graft.App("played")
step = ContextVar("step")
seen = SimpleNamespace()


@asynccontextmanager
async def lifespan(_):
    seen.loop = asyncio.get_running_loop()
    seen.events = ["start"]
    async with app:
        assert not app._presence.is_entered
        yield
    seen.events.append("stop")


@app.around_step
@asynccontextmanager
async def named(ctx):
    assert asyncio.get_running_loop() is seen.loop
    step.set(ctx.step)
    yield
    seen.events.append(ctx.step)


@graft.task
async def on_loop() -> str:
    return step.get()


@graft.task
def in_thread() -> str:
    seen.thread = threading.current_thread()
    return step.get()


@app.flow(sim={"lifespan": f"{__name__}:lifespan"})
async def both() -> list[str]:
    return [await on_loop(), await in_thread()]


def test_play_runs_real_tasks_inside_the_lifespan_and_around_step_on_one_loop():
    assert play(both, real=True).result() == ["on_loop", "in_thread"]
    assert seen.events == ["start", "on_loop", "in_thread", "stop"]
    assert seen.thread is threading.current_thread()


def test_play_with_only_mocks_starts_nothing():
    seen.events = []
    play(both).result()
    assert seen.events == []


def test_a_disposable_database_keeps_the_driver(monkeypatch):
    monkeypatch.setenv("BANK_URL", "postgresql+asyncpg:///bank")
    assert scheme_of("BANK_URL", "postgresql") == "postgresql+asyncpg"


BANK = """
import asyncio, sqlite3
from contextlib import asynccontextmanager
from contextvars import ContextVar
from types import SimpleNamespace
import graft

app = graft.App("bank")
pending = ContextVar("pending")
state = SimpleNamespace(migrations=0, starts=0)

async def migrate():
    state.migrations += 1
    with sqlite3.connect("bank.db") as db:
        db.execute("create table ledger (key text primary key)")

@asynccontextmanager
async def lifespan():
    await asyncio.sleep(5)
    state.starts += await asyncio.to_thread(int, "1")
    state.loop = asyncio.get_running_loop()
    async with app:
        yield

@asynccontextmanager
async def set_up():
    await asyncio.sleep(1)
    state.is_set_up = True
    yield
    await asyncio.sleep(1)
    state.is_set_up = False

@app.around_step
@asynccontextmanager
async def unit_of_work(ctx):
    assert asyncio.get_running_loop() is state.loop
    pending.set([])
    yield
    await asyncio.sleep(0.1)
    with sqlite3.connect("bank.db") as db:
        db.executemany("insert or ignore into ledger values (?)", pending.get())

@graft.task(retry=graft.Retry(3))
def credit() -> None:
    assert (state.migrations, state.starts, state.is_set_up) == (1, 1, True)
    pending.get().append(("key",))

@app.flow(sim={"migrate": "bank:migrate", "lifespan": "bank:lifespan", "setup": "bank:set_up"})
async def top_up() -> None:
    await credit()
"""


def simulate(directory, source, *options):
    (directory / "bank.py").write_text(source)
    command = [sys.executable, "-m", "graft", "sim", "bank.py", "--real", "--seeds=4", "--jobs=1", *options]
    done = subprocess.run(forked(command), cwd=directory, capture_output=True, text=True, timeout=300, check=False)
    assert not (directory / "bank.db").exists()
    assert "Traceback" not in done.stderr
    return done.returncode, done.stdout + done.stderr


@pytest.mark.release
@pytest.mark.parametrize("kind", ["def", pytest.param("async def", marks=pytest.mark.release)])
def test_a_repeated_commit_of_around_step_is_found(tmp_path, kind):
    code, output = simulate(tmp_path, BANK.replace('("key",)', "(None,)").replace("def credit", f"{kind} credit"))
    assert code == 1, output
    assert "bank.db:ledger" in output


@pytest.mark.release
def test_each_process_of_a_sweep_starts_up_once(tmp_path):
    code, output = simulate(tmp_path, BANK, "--seeds=24", "--jobs=2")
    assert code == 0, output
    assert "1 of 1 task ran for real" in output


@pytest.mark.release
@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("1 / 0", "`bank:lifespan` failed at bank.py:19: ZeroDivisionError"),
        ("await asyncio.Future()", "it waits forever"),
        ('state.db = sqlite3.connect("bank.db")', "keeps a SQLite connection open"),
    ],
)
def test_a_lifespan_that_cannot_run_is_a_usage_error(tmp_path, line, message):
    code, output = simulate(tmp_path, BANK.replace("await asyncio.sleep(5)", line))
    assert code == 2, output
    assert message in output


@pytest.mark.release
def test_a_sweep_whose_tasks_only_raise_does_not_pass(tmp_path):
    source = BANK.replace("pending.set([])", "pass")
    source = source.replace("await credit()", "await asyncio.gather(credit(), return_exceptions=True)")
    code, output = simulate(tmp_path, source, "--seeds=1")
    assert code == 1, output
    assert "every real task raised an exception in every run: `credit`" in output


AUDITED = """
from contextlib import contextmanager
from pathlib import Path
import graft

app = graft.App("bank")

@app.around_step
@contextmanager
def audited(ctx):
    Path("before").write_text("x")
    yield
    Path("after").write_text("x")

@graft.task(retry=graft.Retry(3))
def credit() -> None:
    Path("own").write_text("x")

@app.flow
async def top_up() -> None:
    await credit()
"""


@pytest.mark.release
@pytest.mark.parametrize("kind", ["def", "async def"])
def test_around_step_shifts_neither_crash_points_nor_seeds(tmp_path, kind):
    def crashes(source, *options):
        (tmp_path / "bank.py").write_text(source.replace("def credit", f"{kind} credit"))
        code, out, err = graft_process("sim", "bank.py", "--real", "--trace", *options, cwd=tmp_path)
        assert code == 0, out + err
        return re.findall(r"before it (creates \w+)", " ".join(out.split()))

    assert crashes(AUDITED, "--seed=0", "--only=credit:crash@1") == ["creates own"]
    assert crashes(AUDITED, "--seed=0", "--only=credit:crash@around3") == ["creates after"]
    assert crashes(AUDITED, "--seed=0") == ["creates own"]


@pytest.mark.release
def test_migrate_may_run_a_program(tmp_path):
    source = """
import os, subprocess
import graft

def migrate():
    subprocess.run(["touch", "table.csv"], check=True)

@graft.task
def measure() -> int:
    return os.path.getsize("table.csv")

@graft.flow(sim={"migrate": "bank:migrate"})
async def report() -> int:
    return await measure()
"""
    code, output = simulate(tmp_path, source, "--seeds=1")
    assert code == 0, output
    assert not (tmp_path / "table.csv").exists()
