"""`breakpoint()` and `--pdb` on a pseudo-terminal."""

import sys
from types import SimpleNamespace

import pytest
import trio

from graft.plan import Node
from graft.plan.actions import RunAction
from graft.worker.attempt import RunningAttempt
from tests.support import terminals
from tests.support.matrices import release_except
from tests.support.terminals import Program, Terminal, graft_process
from tests.support.waiting import pause

pytestmark = pytest.mark.slow

FLOW = """
import asyncio, pdb, time, trio
import graft
from graft import flow, task

@task
def threaded(x: int) -> int:
    breakpoint()
    x += 1
    return x

@task(executor="process")
def isolated(x: int) -> int:
    pdb.set_trace()
    x += 1
    return x

@task
async def on_trio(x: int) -> int:
    breakpoint()
    await trio.sleep(0)
    return x + 1

@task
async def on_asyncio(x: int) -> int:
    breakpoint()
    await asyncio.sleep(0)
    return x + 1

@task
def divide(x: int):
    return x / 0

@task(executor="process")
def divide_isolated(x: int):
    return x / 0

@task
async def divide_async(x: int):
    await asyncio.sleep(0)
    return x / 0

def wait_for_timeout(ctx, state):
    while ("paused" if ctx.seconds_left == float("inf") else "running") != state:
        time.sleep(0.01)
    return f"the timeout is {state}"

@task(timeout="1h", heartbeat="1h", executor="process")
def timed(ctx):
    wait_for_timeout(ctx, "running")
    breakpoint()
    print(wait_for_timeout(ctx, "running"))

@task
def sleeps():
    time.sleep(300)

@flow
def chain():
    return on_asyncio(on_trio(isolated(threaded(100))))

@flow
def parallel():
    return {"a": threaded(1), "b": isolated(1), "c": on_trio(1)}

@flow
def single():
    return threaded(100)

@flow
def limited():
    timed()

@flow
async def awaiting():
    breakpoint()

@flow
def owner():
    sleeps()

if __name__ == "__main__":
    print("result", graft.run(single))
"""


@pytest.fixture(autouse=True)
def flow_file(tmp_path):
    (tmp_path / "flow.py").write_text(FLOW)


def enter(terminal, command):
    """Wait for a prompt, type `command`, and return the output that preceded the prompt."""
    terminal.see("(Pdb) ")
    before, terminal.seen = terminal.text, ""
    assert before.endswith("(Pdb) "), "something was drawn over the prompt"
    terminal.press(command + "\n")
    return before


@pytest.mark.release
def test_stepping_through_every_kind_of_task(tmp_path):
    with Terminal("run", "flow.py:chain", cwd=tmp_path) as terminal:
        for x, step in enumerate(("threaded", "isolated", "on_trio", "on_asyncio"), 100):
            assert f"{step} (attempt 1) stopped" in enter(terminal, "print(x * 2)")
            assert str(x * 2) in enter(terminal, "where")
            assert enter(terminal, "next").count(".py(") == 1
            while "-> return x" not in (output := enter(terminal, "next")):
                assert "flow.py(" in output
            if step in ("threaded", "isolated"):  # pdb does not stop when a coroutine returns
                assert "--Return--" in enter(terminal, "next")
        assert terminal.end() == 0
    assert "104" in terminal.text


@pytest.mark.release
def test_parallel_steps_take_turns_in_the_process_of_another_command(tmp_path):
    with Program("run", "flow.py:owner", cwd=tmp_path) as owner:
        owner.see("sleeps")
        with Terminal("run", "flow.py:parallel", cwd=tmp_path) as terminal:
            for _ in range(3):
                assert enter(terminal, "x = 776").count("stopped in the debugger") == 1
                assert "stopped" not in enter(terminal, "continue")
            assert terminal.end() == 0
        assert terminal.text.count("777") >= 3


@pytest.mark.release
def test_timeouts_pause_at_the_prompt(tmp_path):
    with Terminal("run", "flow.py:limited", cwd=tmp_path) as terminal:
        enter(terminal, "p wait_for_timeout(ctx, 'paused')")
        assert enter(terminal, "p 6 * 7").endswith("'the timeout is paused'\n(Pdb) ")
        assert enter(terminal, "continue") == "p 6 * 7\n42\n(Pdb) "
        terminal.see("| the timeout is running")
        assert terminal.end() == 0


@pytest.mark.parametrize(("limit", "seconds_left"), [("timeout_ms", 2), ("heartbeat_ms", 3)])
async def test_time_at_the_prompt_does_not_count(autojump_clock, nursery, limit, seconds_left):
    reported = []  # to the process that started this host, which pauses its own timers
    node = Node("a", RunAction("true"), **{limit: 3000})
    assignment = SimpleNamespace(node=node, is_check=False, may_spill=False, on_waiting=reported.append, on_timer=None)
    attempt = RunningAttempt(assignment, None, SimpleNamespace(background=nursery))
    attempt.monitor_heartbeats(None)
    attempt.start_timeout()
    attempt.mark_started()
    with attempt.scope:
        await pause(1)
        attempt.set_debugging(True)
        await pause(60)
        attempt.set_debugging(False)
        await pause(300)
    assert trio.current_time() == pytest.approx(61 + seconds_left, abs=0.1)
    assert reported == [True, False]


@pytest.mark.release
@pytest.mark.parametrize(("keys", "code"), [("quit\ny", 1), ("\x03", 4)])
def test_quit_fails_the_step_and_ctrl_c_cancels_the_run(tmp_path, keys, code):
    with Terminal("run", "flow.py:single", "--pdb", cwd=tmp_path) as terminal:
        enter(terminal, keys)
        assert terminal.end() == code


@pytest.mark.release
@pytest.mark.parametrize("step", release_except(["divide", "divide_isolated", "divide_async"], in_ci={1}))
def test_post_mortem(tmp_path, step):
    (tmp_path / "flow.py").write_text(f"{FLOW}\n@flow\ndef fails():\n    {step}(4321)")
    with Terminal("run", "flow.py:fails", "--pdb", cwd=tmp_path) as terminal:
        assert f"{step} (attempt 1) raised ZeroDivisionError" in enter(terminal, "p x")
        assert "4321" in enter(terminal, "continue")
        assert terminal.end() == 1
    assert "| Traceback (most recent call last)" in terminal.text


@pytest.mark.release
def test_a_script_lends_its_terminal(tmp_path, monkeypatch):
    monkeypatch.setattr(terminals, "COMMAND", [sys.executable])
    with Terminal("flow.py", cwd=tmp_path) as terminal:
        assert "flow.py(" in enter(terminal, "x = 6")
        enter(terminal, "continue")
        terminal.see("result 7")
        assert terminal.end() == 0


def test_a_breakpoint_in_the_function_of_an_async_flow_names_the_alternatives(tmp_path):
    code, _, err = graft_process("run", "flow.py:awaiting", "--logs", "all", cwd=tmp_path)
    assert code == 0, err
    assert "the debugger cannot stop in the function of an async flow" in err
    assert "has no terminal" not in err


def test_breakpoints_are_ignored_without_a_terminal(tmp_path):
    code, out, err = graft_process("run", "flow.py:chain", "--pdb", "--logs", "all", cwd=tmp_path)
    assert (code, out) == (0, '{"result": 104}\n'), err
    assert err.count("ignored the breakpoint at flow.py:") == 4
    assert "--pdb has no effect without a terminal" in err
