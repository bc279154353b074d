"""Tests that need a subprocess: exit codes, signals and broken pipes. Each takes most of a second."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from tests.support.commands import Graft
from tests.support.matrices import release_except
from tests.support.processes import marked
from tests.support.terminals import COMMAND, Program, environment, graft_process
from tests.support.waiting import pause_sync, until_sync

CTRL_C = signal.SIGINT

STEPS = """
    graft = 1
    name = "shop"
    [nodes.first]
    run = "echo once >> first.txt"
    [nodes.long]
    needs = ["first"]
    run = "sleep 300 & sleep 301 & echo started >&2; wait"
    [finally.cleanup]
    run = "echo cleaned > cleaned.txt"
"""


def lines(path: Path) -> list[str]:
    return path.read_text().split() if path.exists() else []


def test_outputs_on_stdout_and_all_else_on_stderr(write: Any, tmp_path: Path) -> None:
    write(
        "flow.toml",
        """
        graft = 1
        name = "two"
        [nodes.a]
        value = "${ 1 + 1 }"
        [outputs]
        two = "${ a.out }"
        """,
    )
    code, out, err = graft_process("run", "flow.toml", cwd=tmp_path)
    assert (code, json.loads(out)) == (0, {"two": 2})
    assert "✓ two succeeded" in err
    assert (tmp_path / ".graft").is_dir()


def test_ctrl_c_once_cancels_gracefully(write: Any, tmp_path: Path) -> None:
    write("flow.toml", STEPS)
    marker = f"GRAFT_TEST={os.getpid()}-once"
    with Program("run", "flow.toml", cwd=tmp_path, env=dict([marker.split("=")])) as program:
        program.see("long")
        program.send(CTRL_C)
        assert program.end() == 4
        assert "cancelling: stopping steps" in program.err
        assert "⊘ shop cancelled" in program.err
    assert lines(tmp_path / "cleaned.txt") == ["cleaned"]
    until_sync(lambda: not marked(marker))


def test_second_ctrl_c_stops_immediately_and_run_can_resume(write: Any, tmp_path: Path) -> None:
    write("flow.toml", STEPS.replace("echo cleaned", "sleep 300; echo cleaned"))
    marker = f"GRAFT_TEST={os.getpid()}-twice"
    with Program("run", "flow.toml", cwd=tmp_path, env=dict([marker.split("=")])) as program:
        program.see("long")
        program.send(CTRL_C)
        program.see("cleanup")
        pause_sync(0.1)  # avoid Ctrl-C debouncing
        program.send(CTRL_C)
        assert program.end() == 130
        assert "stopped; continue with `graft resume shop-" in program.err
    until_sync(lambda: not marked(marker))
    write("flow.toml", STEPS)
    with Program("resume", cwd=tmp_path) as program:
        program.see("cleanup")  # the cancellation was recorded, so only `finally` remains
        program.send(signal.SIGKILL)
    assert lines(tmp_path / "first.txt") == ["once"]


def test_sigterm_cancels_gracefully(write: Any, tmp_path: Path) -> None:
    write("flow.toml", STEPS)
    with Program("run", "flow.toml", cwd=tmp_path) as program:
        program.see("long")
        program.send(signal.SIGTERM)
        assert program.end() == 4


def test_ctrl_c_detaches_from_a_run_that_was_already_running(write: Any, tmp_path: Path) -> None:
    write("flow.toml", 'nodes.long.run = "while :; do echo tick; sleep 0.1; done"')
    with Program("run", "flow.toml", "--id", "mine", cwd=tmp_path) as owner:
        owner.see("long")
        with Program("resume", "mine", "--logs", "all", cwd=tmp_path) as follower:
            follower.see("tick")
            follower.send(CTRL_C)
            follower.end()
        assert "detached; the run continues" in follower.err
        assert "running" in graft_process("runs", cwd=tmp_path)[1]
        owner.send(CTRL_C)
        assert owner.end() == 4


def test_a_cancelled_run_suggests_a_preview_if_its_cleanup_ran(write: Any, tmp_path: Path) -> None:
    write("flow.toml", STEPS.replace("echo started", "touch started; echo started"))
    with Program("run", "flow.toml", "--id", "mine", cwd=tmp_path) as program:
        until_sync((tmp_path / "started").exists)
        program.send(CTRL_C)
        assert program.end() == 4
    assert "graft retry mine --plan  preview a retry; handlers may have reversed kept steps" in program.err


def test_kill_and_resume(write: Any, tmp_path: Path) -> None:
    write("flow.toml", STEPS.replace("sleep 300 & sleep 301 & echo started >&2; wait", "test -e go || sleep 300"))
    with Program("run", "flow.toml", "--id", "mine", cwd=tmp_path) as program:
        program.see("long")
        program.send(signal.SIGKILL)
        program.end()
    write("go", "")
    code, _, err = graft_process("resume", "-v", cwd=tmp_path)
    assert code == 0
    assert re.search(r"long +running\n", err), "a step that starts again is told like any other"
    assert "resume mine (shop): 1 of 3 steps have already finished\n  restarts: long\n" in err
    assert lines(tmp_path / "first.txt") == ["once"]


def test_resume_labels_items_that_had_not_started(graft: Graft, write: Any, tmp_path: Path) -> None:
    write(
        "flow.toml",
        """
        graft = 1
        [nodes.each]
        for_each = ["anna", "ben"]
        max_parallel = 1
        run = "echo here; test -e go || sleep 300"
        """,
    )
    with Program("run", "flow.toml", "--logs", "all", cwd=tmp_path) as program:
        program.see("each[0] anna | here")
        program.send(signal.SIGKILL)
        program.end()
    write("go", "")
    assert "each[1] ben | here" in graft("resume", "--logs", "all").err


PYTHON_STEP = """
    graft = 1
    name = "py"
    [nodes.a]
    python = "slow:step"
"""


def test_ctrl_c_while_user_code_is_imported(write: Any, tmp_path: Path) -> None:
    write("flow.toml", PYTHON_STEP)
    write("slow.py", "import os, time\nos.write(2, b'importing\\n')\ntime.sleep(60)\n")
    with Program("run", "flow.toml", cwd=tmp_path) as program:
        program.see("importing")
        program.send(CTRL_C)
        assert program.end() == 130
    assert program.err == "importing\ninterrupted: the run had not started, so there is nothing to resume\n"
    assert not (tmp_path / ".graft").exists()


def test_ctrl_c_while_a_module_swallows_it(write: Any, tmp_path: Path) -> None:
    write("flow.toml", PYTHON_STEP)
    write(
        "slow.py",
        """
        import os, time
        try:
            os.write(2, b"importing\\n")
            time.sleep(60)
        except BaseException:
            os.write(2, b"no\\n")
            time.sleep(60)
        """,
    )
    with Program("run", "flow.toml", cwd=tmp_path) as program:
        program.see("importing")
        program.send(CTRL_C)  # the import runs in a subprocess, so it cannot block this one
        assert program.end() == 130


@pytest.mark.parametrize(
    ("options", "message"),
    release_except(
        [
            ((), "stopped; continue with `graft resume mine`\n"),
            (("--data", "there"), "stopped; continue with `graft resume mine --data there`\n"),
            (("--ephemeral",), "stopped\n"),
        ],
        in_ci={0},
    ),
)
def test_ctrl_c_twice_while_a_step_blocks_the_loop(
    write: Any, tmp_path: Path, options: tuple[str, ...], message: str
) -> None:
    write("flow.toml", PYTHON_STEP)
    write(
        "slow.py",
        """
        import signal, time
        async def step():
            handle = signal.getsignal(signal.SIGINT)
            signal.signal(signal.SIGINT, lambda *args: (handle(*args), open("handled", "w").close()))
            open("blocking", "w").close()
            while True:  # A signal that arrives just before a sleep is handled only after it.
                time.sleep(0.01)
        """,
    )
    os.mkfifo(tmp_path / "blocking")
    with Program("run", "flow.toml", "--id", "mine", *options, cwd=tmp_path) as program:
        (tmp_path / "blocking").read_bytes()  # blocks until the step opens the FIFO
        program.send(CTRL_C)
        until_sync((tmp_path / "handled").exists)
        pause_sync(0.1)  # avoid Ctrl-C debouncing
        program.send(CTRL_C)
        assert program.end() == 130
        assert message in program.err


def test_forced_exit_prints_stop_message_once(write: Any, tmp_path: Path) -> None:
    write("flow.toml", STEPS.replace('run = "echo cleaned > cleaned.txt"', 'python = "slow:step"'))
    write(
        "slow.py",
        """
        import time, trio
        async def step():
            try:
                open("cleaning", "w").close()
                await trio.sleep_forever()
            finally:
                while True:
                    time.sleep(0.01)
        """,
    )
    os.mkfifo(tmp_path / "cleaning")
    with Program("run", "flow.toml", cwd=tmp_path) as program:
        program.see("long")
        program.send(CTRL_C)
        (tmp_path / "cleaning").read_bytes()  # blocks until the step opens the FIFO
        pause_sync(0.1)
        program.send(CTRL_C)
        assert program.end() == 130
        assert program.err.count("stopped; continue with `graft resume") == 1


def test_run_continues_after_broken_pipe(write: Any, tmp_path: Path) -> None:
    write(
        "flow.toml",
        """
        graft = 1
        name = "seen"
        [nodes.a]
        run = "while [ ! -e go ]; do sleep 0.02; done"
        [nodes.b]
        needs = ["a"]
        run = "touch done; exit 1"
        [finally.c]
        value = 1
        """,
    )
    with Program("run", "flow.toml", "--json", cwd=tmp_path) as program:
        program.stop_reading()
        write("go", "")
        assert program.end() == 1
        assert program.err == ""
    assert (tmp_path / "done").exists()


def test_a_run_that_was_killed_is_shown_as_interrupted(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("flow.toml", STEPS)
    with Program("run", "flow.toml", "--id", "mine", cwd=tmp_path) as program:
        program.see("long")
        assert "● running" in graft("runs").out
        program.send(signal.SIGKILL)
        program.end()
    assert "◌ interrupted" in graft("runs").out
    shown = graft("show").out
    assert re.match(r"◌ shop interrupted after [\d.]+m?s  mine\n", shown)
    assert "  ● long     interrupted\n" in shown
    started = datetime.fromisoformat(json.loads(graft("runs", "--json").out)["started_at"])
    os.utime(tmp_path / ".graft" / "lock", (started.timestamp() + 59.5,) * 2)  # the owner's last heartbeat
    assert graft("show").out.startswith("◌ shop interrupted after 59.5s  mine\n")
    code, out, _ = graft("events", "-f", "--json")  # exits because no process can add events
    assert (code, json.loads(out.splitlines()[-1])["path"]) == (0, "long")


def test_broken_pipe_is_not_an_error(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("flow.toml", 'graft = 1\nname = "many"\n[nodes.a]\nfor_each = "${ range(300) }"\nvalue = 1\n')
    assert graft("run", "flow.toml").code == 0
    with Program("events", "--json", cwd=tmp_path) as program:
        program.stop_reading()
        assert program.end() == 0
        assert program.err == ""


@pytest.mark.parametrize("is_buffered", release_except([True, False], in_ci={0}))
def test_full_disk_on_stdout_is_reported(write: Any, tmp_path: Path, is_buffered: bool) -> None:
    write("flow.toml", 'graft = 1\n[nodes.a]\nrun = "touch done"\n[outputs]\na = 1\n')
    for command in (["run", "flow.toml", "-q"], ["runs"], ["events", "--json"], ["graph", "flow.toml"], ["--help"]):
        with open("/dev/full", "w") as full:
            result = subprocess.run(
                [*COMMAND, *command],
                cwd=tmp_path,
                env=environment(PYTHONUNBUFFERED="" if is_buffered else "1"),
                stdout=full,
                stderr=subprocess.PIPE,
                text=True,
            )
        assert result.returncode == 1
        assert result.stderr.endswith("error: standard output cannot be written: No space left on device\n")
        assert "details" not in result.stderr  # no crash file
    assert (tmp_path / "done").exists()
