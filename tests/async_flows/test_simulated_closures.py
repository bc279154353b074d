"""Inline steps in `play` and in simulations, where they are mocked like tasks."""

import asyncio
import sys

import pytest

import graft
from graft import flow
from graft.engine.driver import activations
from graft.sim.in_process import hash_seeds
from graft.testing import play, simulate


@flow
async def squares(base: int = 3) -> list[int]:
    async def offset(ctx) -> int:
        await asyncio.sleep(0)
        return base + ctx.attempt

    start = await graft.step("offset", offset)
    return await asyncio.gather(*(graft.step("square", lambda n=n: n * n, key=n) for n in range(start, start + 4)))


@pytest.mark.parametrize("page_size", [2, activations.MAX_BATCH])
def test_play_runs_the_closures(monkeypatch, page_size):
    monkeypatch.setattr(activations, "MAX_BATCH", page_size)
    assert play(squares, params={"base": 1}, real=True).result() == [4, 9, 16, 25]


def test_play_mocks_them_by_name():
    assert play(squares, mock={"offset": lambda: 0}, real=True).result() == [0, 1, 4, 9]
    assert play(squares, mock={"square": {"real": True}}).result() == [1, 4, 9, 16]  # from the annotation
    assert play(squares, mock={"square": {"returns": 7}}).result() == [7] * 4
    assert play(squares, mock={"square": lambda ctx: ctx.step}).result()[:2] == ["square", "square-2"]


@flow
async def guarded() -> str:
    try:
        return await graft.step("parse", lambda: str(int("x")))
    except ValueError:
        return "invalid"


def test_play_raises_their_exceptions():
    assert play(guarded, real=True).result() == "invalid"
    assert play(guarded, mock={"parse": {"errors": [ValueError]}}).result() == "invalid"


SOURCE = """
import asyncio
import graft

@graft.flow(sim={"mock": {"double": {"real": REAL}}})
async def total() -> str:
    def count() -> int:
        raise AssertionError

    async def double(n) -> int:
        return 2 * n

    n = await graft.step("count", count)
    first, second = await asyncio.gather(graft.step("double", lambda: double(n)), graft.step("double", lambda: 40 * n))
    return f"{first} {second}"
"""


@pytest.mark.parametrize(
    ("real", "result"), [(False, "text text 2"), pytest.param(True, "2 40", marks=pytest.mark.release)]
)
def test_a_simulation_injects_faults(tmp_path, monkeypatch, real, result):
    (tmp_path / "closures.py").write_text(SOURCE.replace("REAL", str(real)))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(hash_seeds, "HASH_SEEDS", ())
    outputs = []
    try:
        simulate("closures.py", seeds=4 if real else 30).play(lambda run: outputs.append(run.outputs))
    finally:
        sys.modules.pop("closures", None)
    assert {output["result"] for output in outputs if output} == {result}
