"""Attempts are serialized exactly when their output paths can overlap."""

import pytest
from msgspec.structs import replace

from graft.plan.actions import PythonAction, RunAction
from graft.worker.files.output_paths import OutputPath, can_overlap
from tests.support.attempts import const, everywhere_in_ci, value
from tests.support.waiting import never, until
from tests.worker.limits import HOUR_MS, HOUR_SECONDS, advance

HOLD = "touch held; until [ -e go ]; do sleep 0.02; done"


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ("out/a", "./out//a", True),
        ("out/a", "out/../out/a", True),
        ("out/a", "link/a", True),
        ("out/a", "out/b", False),
        ("out/[a]", "out/a", False),
        ("out/a", "glob link/*", True),
        ("out/x/a", "glob out", True),
        ("out/x/a", "glob out/*", True),
        ("out/a.txt", "glob **/*.txt", True),
        ("out/a.txt", "glob **/*.xml", False),
        ("a.txt", "glob *.log", False),
        ("glob a*.txt", "glob *b.txt", True),
        ("glob a-*", "glob b-*", False),
        ("glob out/**", "glob **/*.png", True),
        ("glob **/*.xml", "glob **/*.png", False),
    ],
)
def test_overlap(tmp_path, first, second, expected):
    (tmp_path / "link").symlink_to("out")
    left, right = (OutputPath(str(tmp_path), name.split()[-1], " " in name).regions() for name in (first, second))
    assert any(can_overlap(a, b) for a in left for b in right) == expected
    assert any(can_overlap(b, a) for a in left for b in right) == expected


async def hold(bench, pattern):
    owner = bench.start(bench.assign(RunAction(HOLD), path="holder", artifacts=(pattern,)))
    await until((bench.base / "held").exists)
    return owner


@pytest.mark.release
@everywhere_in_ci
async def test_waiting_counts_towards_neither_timeout_nor_heartbeat(bench, clock):
    await hold(bench, "*.txt")
    actions = [RunAction("true"), *(PythonAction("os:getpid", const({}), kind) for kind in ("thread", "process"))]
    limits = {"timeout_ms": HOUR_MS, "heartbeat_ms": HOUR_MS, "artifacts": ("a.txt",)}
    waiters = [bench.start(bench.assign(action, path=f"w{n}", **limits)) for n, action in enumerate(actions)]
    await until(lambda: all("waiting for r1/holder" in str(bench.log(f"w{n}")) for n in range(3)))
    await advance(bench, 2 * HOUR_SECONDS)
    await never(lambda: any(waiter.outcome for waiter in waiters), 0.3)
    (bench.base / "go").touch()
    assert [(await waiter.wait()).status for waiter in waiters] == ["succeeded"] * 3
    assert (await bench.do(RunAction("sleep 300"), timeout_ms=50, artifacts=("a.txt",))).status == "timed_out"


async def test_distinct_paths_do_not_wait_and_a_cancel_releases_the_lock(bench):
    owner = await hold(bench, "a")
    assert value(await bench.run("echo > b", output="file", output_path="b"))["size"] == 1
    first, second = (bench.start(bench.assign(RunAction("true"), path=name, artifacts=("a",))) for name in "xy")
    await until(lambda: bench.log("x") and bench.log("y"))
    first.cancel()
    assert (await first.wait()).status == "cancelled"
    owner.cancel()
    assert (await second.wait()).status == "succeeded"


async def test_paths_in_opposite_orders_do_not_deadlock(bench):
    action = RunAction("mkdir alone && sleep 0.01 && rmdir alone")
    attempts = [bench.start(bench.assign(action, artifacts=tuple(names))) for names in ["ab", "ba", "bc", "ca"] * 3]
    assert {(await attempt.wait()).status for attempt in attempts} == {"succeeded"}


async def test_function_with_an_unpredictable_path_is_serialized_across_runs(bench):
    (bench.base / "opaque.py").write_text(
        "import pathlib, time\n"
        "def render(text):\n"
        "    (path := pathlib.Path(__file__).with_name('out')).write_text(text)\n"
        "    return time.sleep(0.1) or path\n"
        "def make(ctx):\n"
        "    return ctx.keep(render(ctx.run_id))\n"
    )
    action = PythonAction("opaque:make", const({}))
    attempts = [bench.start(replace(bench.assign(action), run_id="r" * size)) for size in (1, 2, 3)]
    assert [value(await attempt.wait())["size"] for attempt in attempts] == [1, 2, 3]
