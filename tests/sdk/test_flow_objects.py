"""Flows whose tasks cannot be imported: in scripts, on standard input, and in this test module."""

import os
import subprocess
import sys
from pathlib import Path

import pydantic
import pytest

import graft
from graft import Retry, flow, task
from tests.support.background import background_server

pytestmark = pytest.mark.slow

FACTOR = 1
SCRIPT = """
import os, sys, graft
from graft import flow, task
print("top level")
sys.path.append("lib")
import rates
@task(cache="1d")
def scale(x: int) -> int:
    import offsets
    return x * FACTOR * rates.RATE + offsets.OFFSET + int(os.getenv("EXTRA", "0"))
@flow
def main(): return scale.map([1, 2])
FACTOR = 10
print(graft.run(main, server=os.getenv("AT")))
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(globals(), "__file__", None)  # keeps stored tasks out of the checkout
    Path("lib").mkdir()
    Path("lib/rates.py").write_text("RATE = 1")
    Path("offsets.py").write_text("OFFSET = 0")
    Path("script.py").write_text(SCRIPT)
    yield
    graft.shutdown()


def python(*args, **variables):
    command = [sys.executable, "-B", *args]
    done = subprocess.run(command, input=SCRIPT, env=os.environ | variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert (done.stdout + done.stderr).count("top level") == 1
    return done.stdout.splitlines()[-1] + done.stderr


@pytest.mark.release
def test_a_program_runs_once_however_it_is_started_and_its_cache_follows_its_imports():
    assert python("script.py") == "[10, 20]"
    Path("lib/rates.py").write_text("RATE = 2\n")  # a new size, or Python may reuse its bytecode
    assert python("-c", SCRIPT) == "[20, 40]"
    Path("offsets.py").write_text("OFFSET = 1")
    assert python("-") == "[21, 41]"
    assert python("script.py", EXTRA="1") == "[22, 42]"
    assert python("-c", "import script") == "[21, 41]"


@pytest.mark.release
def test_a_bundle_carries_the_tasks(tmp_path_factory):
    with background_server(tmp_path_factory.mktemp("server")) as address:
        assert python("script.py", AT=address) == "[10, 20]"


@task
def scale(x: int, ctx: graft.Context) -> int:
    assert ctx.attempt > 1
    return x * FACTOR


def test_closures_and_patched_globals_with_retry_undo_and_a_process(tmp_path, monkeypatch):
    monkeypatch.setitem(globals(), "FACTOR", 7)

    @task(executor="process")
    def reject(x: int):
        raise ValueError(f"got {x}")

    @flow
    def order():
        reject(scale(3, retry=Retry(2, initial="1ms")).undo(lambda x: (tmp_path / "undone").write_text(str(x))))

    with pytest.raises(graft.RunFailed, match=r"(?s)got 21.*raise ValueError"):
        order()
    assert (tmp_path / "undone").read_text() == "21"


def test_each_run_starts_with_the_callers_variables():
    items = [1, 2]

    @task
    def take() -> int:
        return items.pop()

    @flow
    def main():
        return take()

    assert (main(), main(), items) == (2, 2, [1, 2])


@pytest.mark.release
def test_values_arrive_as_the_classes_of_their_receiver(monkeypatch):
    from graft.values.registry import registered

    class User(pydantic.BaseModel):
        name: str

    class Admin(User):
        pass

    class Plain:
        pass

    class Coded:
        pass

    monkeypatch.setitem(registered, Coded, None)  # removes it afterwards
    graft.register_codec(Coded, write=lambda _, file: file.write(b"x"), read=lambda _: Coded())

    @task
    def make():
        return [Admin(name="a"), Coded()]

    @task(pickle=True)
    def plain():
        return Plain()

    @task(executor="process")
    def forward(values, other):
        return values

    @task
    def check(values, other):
        return all(map(isinstance, (*values, other), (User, Coded, Plain), strict=False))

    @flow
    def main():
        values = forward(forward(make(), other := plain()), None)
        return values, other, check(values, other)

    values, other, is_same = main()
    assert [type(value) for value in (*values, other)] == [Admin, Coded, Plain]
    assert is_same
