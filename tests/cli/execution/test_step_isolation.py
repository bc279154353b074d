"""The workers of pools belong to the step that uses them, whatever Python shares between them."""

import json
import os
import subprocess
import sys

import pytest

from tests.support.terminals import graft_process

pytestmark = pytest.mark.slow

VARIABLES = """
import os
from concurrent.futures import ProcessPoolExecutor
from graft import flow, task

@task
def export(tenant: str) -> str:
    if tenant:
        os.environ["TENANT"] = tenant
    with ProcessPoolExecutor(1) as pool:
        return pool.submit(os.getenv, "TENANT", "nobody").result()

@flow
async def main() -> list[str]:
    return [await export(tenant) for tenant in ("ada", "bob", "")]
"""


def test_a_child_of_the_fork_server_gets_the_variables_of_its_step(tmp_path):
    (tmp_path / "flow.py").write_text(VARIABLES)
    code, out, err = graft_process("run", "flow.py", cwd=tmp_path)
    assert code == 0, err
    assert json.loads(out)["result"] == ["ada", "bob", "nobody"]


CONTEXTS = """
import contextvars, decimal, subprocess
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.pool import ThreadPool
from functools import cache
import graft
from graft.usercode.calling_step import running_step

app = graft.App("shop")
tenant, connection = contextvars.ContextVar("tenant"), contextvars.ContextVar("connection")
EXECUTOR = ThreadPoolExecutor(1, initializer=connection.set, initargs=("db",))
shared_pool = cache(lambda: ThreadPool(1))

def job():
    assert running_step() is None
    return subprocess.check_output(["printf", f"{tenant.get()} {connection.get()}"], text=True)

@graft.task
def convert(name: str) -> str:
    tenant.set(name)
    assert decimal.getcontext().prec == 28
    if __name__ == "__main__":
        decimal.getcontext().prec = 2
    shared_pool().apply(subprocess.check_call, [["true"]])
    return EXECUTOR.submit(job).result()

@app.flow
async def main() -> list[str]:
    return [await convert("ada"), await convert("bob")]

if __name__ == "__main__":
    decimal.getcontext()
    with app:
        print(main.enqueue().result(), decimal.getcontext().prec)
    shared_pool().terminate()
    graft.shutdown()
"""


@pytest.mark.release
@pytest.mark.unforked
@pytest.mark.parametrize("place", ["app", "run"])
def test_threads_that_inherit_context_carry_none_into_another_step(tmp_path, place):
    (tmp_path / "flow.py").write_text(CONTEXTS if place == "app" else CONTEXTS.replace("@app.flow", "@graft.flow"))
    arguments = ["flow.py"] if place == "app" else ["-m", "graft", "run", "flow.py"]
    environment = os.environ | {"PYTHON_THREAD_INHERIT_CONTEXT": "1"}
    done = subprocess.run([sys.executable, *arguments], cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    if place == "app":
        assert done.stdout == "['ada db', 'bob db'] 28\n"
    else:
        assert json.loads(done.stdout)["result"] == ["ada db", "bob db"]


INTERPRETERS = """
from concurrent import interpreters
from concurrent.futures import InterpreterPoolExecutor
import prices
from graft import flow, task

POOL = InterpreterPoolExecutor(1)

@task(cache="1d")
def load(kind: str) -> str:
    if kind == "direct":
        interpreter = interpreters.create()
        try:
            return interpreter.call(prices.read)
        finally:
            interpreter.close()
    return POOL.submit(prices.read).result()

@flow
async def main() -> list[str]:
    return [await load(kind) for kind in ("pool", "used pool", "direct")]
"""
PRICES = "NAME = 'price'\ndef read():\n    with open(NAME) as file:\n        return file.read()"


@pytest.mark.release
def test_a_subinterpreter_imports_the_project_and_is_a_gap_for_the_cache(tmp_path):
    (tmp_path / "flow.py").write_text(INTERPRETERS)
    (tmp_path / "prices.py").write_text(PRICES)
    for price in ("old", "newer"):
        (tmp_path / "price").write_text(price)
        code, out, err = graft_process("run", "flow.py", cwd=tmp_path)
        assert code == 0, err
        assert json.loads(out)["result"] == [price] * 3


@pytest.mark.release
def test_a_simulation_does_not_let_a_subinterpreter_past_its_sandbox(tmp_path):
    (tmp_path / "flow.py").write_text(INTERPRETERS)
    (tmp_path / "prices.py").write_text(PRICES)
    code, out, err = graft_process("sim", "flow.py", "--real", "--seeds", "1", cwd=tmp_path)
    assert code != 0
    assert "uses a subinterpreter" in " ".join((out + err).split())
