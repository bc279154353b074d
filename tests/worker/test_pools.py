"""Process pools in Python steps, with the real libraries."""

import os
import signal

import pytest

from graft.plan.actions import PythonAction
from graft.platform.processes import start_time
from tests.support.attempts import const, error, for_release, long_grace, value
from tests.support.processes import marked
from tests.support.terminals import Program
from tests.support.waiting import until, until_sync

pytestmark = pytest.mark.slow

STEPS = """
import functools, multiprocessing, os, pathlib, signal, time
from concurrent.futures import ProcessPoolExecutor

HERE = pathlib.Path(__file__).parent
EXECUTOR = ProcessPoolExecutor(2)
SPAWNED = ProcessPoolExecutor(2, multiprocessing.get_context("spawn"))
SERVED = ProcessPoolExecutor(2, multiprocessing.get_context("forkserver"))
cached_pool = functools.cache(lambda: multiprocessing.Pool(2, maxtasksperchild=1))

def job(name):
    print("job", name)
    if name == "bad":
        raise ValueError(name)
    try:
        (HERE / f"{name}.{os.getpid()}.pid").touch()
        if name == "native":
            sum(range(10**15))
        while not (HERE / f"{name}.go").exists():
            time.sleep(0.01)
    finally:
        (HERE / f"{name}.ended").touch()
    return name

def use(kind, name):
    if kind == "joblib":
        from joblib import Parallel, delayed
        return Parallel(n_jobs=2)([delayed(job)(name)])
    if kind == "with_closed":
        with multiprocessing.Pool(2) as pool:
            results = pool.map_async(job, [name])
            pool.close()
            return results.get()
    if kind.startswith("with"):
        with (multiprocessing.Pool if kind == "with_pool" else ProcessPoolExecutor)(2) as pool:
            return list(pool.map(job, [name]))
    return list((cached_pool() if kind == "cached" else globals()[kind]).map(job, [name]))
"""


def workers(base, name):
    return [int(path.name.split(".")[1]) for path in base.glob(f"{name}.*.pid")]


def start(bench, kind, name):
    return bench.start(bench.assign(PythonAction("steps:use", const({"kind": kind, "name": name})), path=name))


@pytest.mark.parametrize("place", ["hosted"], indirect=True)
@long_grace
@pytest.mark.parametrize(
    "kind",
    ["EXECUTOR", "cached", *for_release("joblib", "SPAWNED", "SERVED", "with_pool", "with_closed", "with_executor")],
)
async def test_cancellation_and_failure_affect_only_their_step(bench, kind):
    base = bench.base
    (base / "steps.py").write_text(STEPS)
    first = start(bench, kind, "first")
    await until(lambda: workers(base, "first"))
    sibling = start(bench, kind, "sibling")
    await until(lambda: workers(base, "sibling"))
    first.cancel()
    assert (await first.wait()).status == "cancelled"
    assert (base / "first.ended").exists() or not any(map(start_time, workers(base, "first")))
    assert error(await start(bench, kind, "bad").wait()).type == "python.ValueError"
    (base / "sibling.go").touch()
    assert value(await sibling.wait()) == ["sibling"]
    (base / "later.go").touch()
    assert value(await start(bench, kind, "later").wait()) == ["later"]
    assert bench.log("later") == ["out job later"]
    if kind == "joblib" or kind.startswith("with"):
        assert "out job sibling" in bench.log("sibling")


@pytest.mark.parametrize("place", ["hosted"], indirect=True)
@pytest.mark.parametrize("kind", ["with_pool", "with_executor"])
async def test_a_private_pool_is_killed_in_native_code(bench, kind):
    (bench.base / "steps.py").write_text(STEPS)
    pending = start(bench, kind, "native")
    await until(lambda: workers(bench.base, "native"))
    pending.cancel()
    await pending.wait()
    assert not any(map(start_time, workers(bench.base, "native")))


KINDS = ["joblib", "EXECUTOR", "SERVED", "POOL", "cached", "with_pool"]
FLOW = f"""{STEPS}
from graft import flow, task
if multiprocessing.parent_process() is None:
    POOL = multiprocessing.Pool(2)
    assert POOL.apply(signal.getsignal, [signal.SIGTERM]) == signal.SIG_DFL

@task
def step(kind: str):
    return use(kind, kind)

@flow
def pools():
    return step.map({KINDS})
"""


@pytest.mark.release
@pytest.mark.parametrize(("stop", "code"), [(signal.SIGKILL, -9), *for_release((None, 0), (signal.SIGINT, 4))])
def test_no_worker_outlives_graft(tmp_path, stop, code):
    (tmp_path / "flow.py").write_text(FLOW)
    marker = f"marker-{os.urandom(8).hex()}"
    with Program("run", "flow.py", cwd=tmp_path, env={"MARKER": marker, "TMPDIR": str(tmp_path.parent)}) as program:
        until_sync(lambda: all(workers(tmp_path, kind) for kind in KINDS))
        assert len(marked(marker)) > len(KINDS)
        if stop is None:
            for kind in KINDS:
                (tmp_path / f"{kind}.go").touch()
        else:
            os.kill(program.pid, stop)
        until_sync(lambda: not marked(marker))
        assert program.end() == code, program.err
    assert "Traceback" not in program.err
