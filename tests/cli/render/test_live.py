"""The live view on a pseudo-terminal: rendering, size limits and restoring the terminal on exit."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from tests.support.terminals import Terminal
from tests.support.waiting import pause_sync, until_sync

FLOW = """
    graft = 1
    name = "shop"
    [nodes.fetch]
    run = "true"
    [nodes.pick]
    needs = ["fetch"]
    for_each = ["a", "b", "c", "d"]
    max_parallel = 2
    run = "while [ ! -e go-$X ]; do sleep 0.05; done"
    env = { X = "${ item }" }
    [outputs]
    n = "${ len(pick.out) }"
"""

HIDE, SHOW = "\x1b[?25l", "\x1b[?25h"


@pytest.fixture
def flow(write: Any, tmp_path: Path) -> Path:
    write("flow.toml", FLOW)
    return tmp_path


def let_go(directory: Path, *names: str) -> None:
    for name in names:
        (directory / f"go-{name}").touch()


def cursor_is_visible(seen: str) -> bool:
    return seen.rfind(SHOW) > seen.rfind(HIDE)


def test_the_tree_grows_and_is_replaced_by_the_result(flow: Path) -> None:
    with Terminal("run", "flow.toml", cwd=flow) as terminal:
        terminal.see("● pick 0/4")
        terminal.see("  ● pick[1]")
        let_go(flow, "a")
        terminal.see("● pick 1/4")
        let_go(flow, "b", "c", "d")
        assert terminal.end() == 0
    assert HIDE in terminal.seen
    assert cursor_is_visible(terminal.seen)
    ending = terminal.text[terminal.text.rindex("✓ shop succeeded") :]
    assert ending.endswith('\n{"n": 4}\n')
    assert "pick" not in ending


@pytest.mark.release
def test_view_fits_terminal(flow: Path) -> None:
    with Terminal("run", "flow.toml", cwd=flow, rows=8, columns=30) as terminal:
        terminal.see("● pick 0/4")
        let_go(flow, "a", "b", "c", "d")
        assert terminal.end() == 0
    view = terminal.text[: terminal.text.index("✓ shop succeeded")]
    assert max(map(len, view.splitlines())) <= 30
    frames = terminal.seen.split("\x1b[1A")  # one cursor-up sequence per line of the previous frame
    assert max(frame.count("\n") for frame in frames) <= 8


@pytest.mark.release
def test_ctrl_c_restores_terminal(flow: Path) -> None:
    with Terminal("run", "flow.toml", cwd=flow) as terminal:
        terminal.see("● pick 0/4")
        terminal.press("\x03")
        terminal.see("cancelling: stopping steps")
        assert terminal.end() == 4
    assert cursor_is_visible(terminal.seen)
    assert "⊘ shop cancelled" in terminal.text


@pytest.mark.release
def test_forced_exit_restores_terminal(write: Any, tmp_path: Path) -> None:
    write("flow.toml", 'graft = 1\nname = "stuck"\n[nodes.a]\npython = "stuck:step"\n')
    write(
        "stuck.py",
        """
        import os, signal, time, trio
        async def step():
            while not os.path.exists("seen"):
                await trio.sleep(0.01)
            handle = signal.getsignal(signal.SIGINT)
            signal.signal(signal.SIGINT, lambda *args: (handle(*args), open("handled", "w").close()))
            open("blocking", "w").close()
            while True:  # A signal that arrives just before a sleep is handled only after it.
                time.sleep(0.01)
        """,
    )
    os.mkfifo(tmp_path / "blocking")
    with Terminal("run", "flow.toml", "--id", "mine", cwd=tmp_path) as terminal:
        terminal.see("● a")
        write("seen", "")
        (tmp_path / "blocking").read_bytes()  # blocks until the step opens the FIFO
        terminal.press("\x03")
        until_sync((tmp_path / "handled").exists)
        pause_sync(0.1)  # avoid Ctrl-C debouncing
        terminal.press("\x03")
        assert terminal.end() == 130
    assert cursor_is_visible(terminal.seen)
    assert terminal.text.endswith("stopped; continue with `graft resume mine`\n")


@pytest.mark.release
def test_no_color_and_dumb_terminals(flow: Path) -> None:
    let_go(flow, "a", "b", "c", "d")
    with Terminal("run", "flow.toml", cwd=flow, env={"NO_COLOR": "1"}) as terminal:
        assert terminal.end() == 0
    assert HIDE in terminal.seen
    assert not any(f"\x1b[{code}m" in terminal.seen for code in ("31", "32", "33", "36"))
    with Terminal("run", "flow.toml", cwd=flow, env={"TERM": "dumb"}) as terminal:
        assert terminal.end() == 0
    assert "\x1b" not in terminal.seen
    assert "pick[0]" in terminal.text
