"""The suggestion to use processes for CPU-bound steps."""

import pytest

from graft.plan.actions import PythonAction
from graft.worker.python import watchdogs
from tests.support.attempts import const
from tests.support.waiting import never, until

pytestmark = pytest.mark.slow

STEPS = """
import hashlib, math, time

def loop():
    total = 0
    for number in range(100_000):
        total += math.sqrt(number) * number % 7

def work(ctx, kind):
    data = bytes(1 << 22)
    call = {"python": loop, "io": lambda: time.sleep(0.001), "native": lambda: hashlib.sha256(data)}[kind]
    while not ctx.is_stopped:
        call()
"""


@pytest.mark.release
async def test_only_competing_python_code_is_reported_and_only_once(bench, monkeypatch):
    monkeypatch.setattr(watchdogs, "processors", lambda: 2)
    monkeypatch.setattr(watchdogs, "SAMPLE_SECONDS", 0.005)
    (bench.base / "steps.py").write_text(STEPS)

    def start(kind):
        bench.start(bench.assign(PythonAction("steps:work", const({"kind": kind})), path=kind))

    for kind in ("io", "io", "native", "native", "python"):
        start(kind)
    await never(lambda: bench.logs.paths("r1"), 1.5)
    start("python")
    await until(lambda: bench.log("python"))
    start("python")
    await never(lambda: bench.log("python") != [f"graft {watchdogs.SUGGESTION}"], 1)
