"""Effects of Python steps on the process they share with `graft run`."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.support.commands import Graft
from tests.support.matrices import release_except
from tests.support.terminals import COMMAND, Terminal, environment

FLOW = """
graft = 1
[nodes.print]
python = "steps:chatter"
[nodes.apart]
python    = "steps:chatter"
executor = "process"
needs = ["print"]  # what bypasses Python's streams goes to the step that began last
[outputs]
read = "${ print.out + apart.out }"
"""
STEPS = """
import os, subprocess, sys

def chatter():
    print("printed")
    os.write(1, b"written\\n")
    subprocess.run(["echo", "a child"], check=True)
    os.system("echo to err >&2")
    sys.stdout.buffer.write(b"bytes\\n")
    return sys.stdin.read()
"""


@pytest.mark.parametrize("flags", release_except([[], ["--json"]], in_ci={0}))
def test_stdout_contains_only_the_result(tmp_path: Path, flags: list[str]) -> None:
    (tmp_path / "flow.toml").write_text(FLOW)
    (tmp_path / "steps.py").write_text(STEPS)
    ran = run(tmp_path, "run", "flow.toml", "--id", "r1", *flags)
    assert ran.returncode == 0, ran.stderr
    lines = [json.loads(line) for line in ran.stdout.splitlines()]
    result = {"read": ""}
    assert lines == [result] if not flags else lines[-1]["outputs"] == result
    for step in ("print", "apart"):
        logged = run(tmp_path, "logs", "r1", step).stdout
        for words in ("printed", "written", "a child", "to err", "bytes"):
            assert words in logged, (step, logged)


WRITERS = """
import ctypes, trio

write = ctypes.PyDLL(None).write  # as C code, which keeps the interpreter's lock
second = trio.Event()

async def each(n):
    write(1, b"of %d\\n" % n, 5)
    await second.wait() if n == 0 else second.set()
"""


def test_native_output_is_not_attributed_to_later_step(tmp_path: Path) -> None:
    flow = '[nodes.a]\nfor_each = [0, 1]\npython = "steps:each"\nwith = { n = "${ item }" }\n'
    (tmp_path / "flow.toml").write_text(flow)
    (tmp_path / "steps.py").write_text(WRITERS)
    assert run(tmp_path, "run", "flow.toml").returncode == 0
    assert [run(tmp_path, "logs", "last", f"a[{n}]").stdout for n in (0, 1)] == ["of 0\n", "of 1\n"]


THREADS = """
import concurrent.futures, os, sys, threading, time

pool = concurrent.futures.ThreadPoolExecutor(1)

def say(text):
    print(text)

def in_threads(tag):
    thread = threading.Thread(target=say, args=(tag + " thread",))
    thread.start()
    thread.join()
    pool.submit(say, tag + " pool").result()
    print(tag + " formal", file=sys.__stdout__)

def late():
    while not os.path.exists("returned"):
        time.sleep(0.01)
    print("late", flush=True)
    open("printed", "w").close()

def leaves_a_thread():
    threading.Thread(target=late).start()
"""


IN_THREADS = """
graft = 1
[nodes.first]
python = "steps:in_threads"
with   = { tag = "first" }
[nodes.second]
needs  = ["first"]
python = "steps:in_threads"
with   = { tag = "second" }
[nodes.third]
needs     = ["second"]
python    = "steps:in_threads"
executor = "process"
with      = { tag = "third" }
[nodes.left]
needs  = ["third"]
python = "steps:leaves_a_thread"
[nodes.wait]
needs = ["left"]
run   = "touch returned; until test -e printed; do sleep 0.02; done"
[outputs]
x = 1
"""


def test_thread_output_goes_to_step_log(tmp_path: Path) -> None:
    """This includes pool threads started by an earlier step. Nothing leaks to stdout."""
    (tmp_path / "steps.py").write_text(THREADS)
    (tmp_path / "flow.toml").write_text(IN_THREADS)
    ran = run(tmp_path, "run", "flow.toml", "--id", "r1")
    assert (ran.returncode, ran.stdout) == (0, '{"x": 1}\n'), ran.stderr
    for step in ("first", "second", "third"):
        logged = run(tmp_path, "logs", "r1", step).stdout
        for words in ("thread", "pool", "formal"):
            assert f"{step} {words}" in logged


IDENTITY_STEPS = """
import getpass, os, subprocess, sys, threading

def asked(ask):
    try:
        return ask() or "nothing"
    except (EOFError, OSError) as error:
        return type(error).__name__

def ask():
    answers = [asked(each) for each in (input, sys.stdin.read, sys.__stdin__.read, getpass.getpass)]
    thread = threading.Thread(target=lambda: answers.append(asked(getpass.getpass)))
    thread.start()
    thread.join()
    answers.append(subprocess.run("read x < /dev/tty || echo none", shell=True, stdout=-1, text=True).stdout.strip())
    return answers
"""


def test_step_cannot_read_terminal(tmp_path: Path) -> None:
    flow = 'graft = 1\n[nodes.ask]\npython = "asking:ask"\n[outputs]\nx = "${ ask.out }"\n'
    (tmp_path / "flow.toml").write_text(flow)
    (tmp_path / "asking.py").write_text(IDENTITY_STEPS)
    with Terminal("run", "flow.toml", "--id", "r1", cwd=tmp_path) as terminal:
        assert terminal.end() == 0
    shown = json.loads(run(tmp_path, "show", "r1", "--json").stdout.splitlines()[0])
    assert shown["outputs"]["x"] == ["EOFError", "nothing", "nothing", "EOFError", "EOFError", "none"]


CLOSING = """
import os, sys

def close_all():
    text = open(0).read()
    for number in (1, 2):
        with os.fdopen(number, "w") as stream:
            stream.write("by its number\\n")
        os.close(number)
    with open("next", "w") as following:  # may be a socket of Graft's: no other step may write to it
        assert following.fileno() > 2
    return text

def look():
    os.write(1, b"written\\n")
    return sys.stdin.read()
"""


def test_closing_standard_descriptors_does_not_affect_other_steps(tmp_path: Path) -> None:
    (tmp_path / "steps.py").write_text(CLOSING)
    (tmp_path / "flow.toml").write_text(
        'graft = 1\n[nodes.close]\npython = "steps:close_all"\n[nodes.say]\nneeds = ["close"]\nrun = "echo said"\n'
        '[nodes.look]\nneeds = ["say"]\npython = "steps:look"\n[outputs]\nx = "${ [close.out, say.out, look.out] }"\n'
    )
    ran = run(tmp_path, "run", "flow.toml", "--id", "r1")
    assert (ran.returncode, ran.stdout) == (0, '{"x": ["", "said", ""]}\n'), ran.stderr
    assert run(tmp_path, "logs", "r1", "close").stdout.count("by its number") == 2
    assert "written" in run(tmp_path, "logs", "r1", "look").stdout


TAKEN = ("queue", "logging", "secrets", "socket", "http", "attrs", "trio", "click", "selectors", "msgspec", "lmdb")


@pytest.mark.parametrize(
    "command", release_except([[COMMAND[0], "-P", *COMMAND[1:]], [COMMAND[0], "-m", "graft"]], in_ci={1})
)
def test_project_files_do_not_shadow_dependencies(tmp_path: Path, command: list[str]) -> None:
    (tmp_path / "flow.toml").write_text(FLOW)
    (tmp_path / "steps.py").write_text(STEPS)
    for name in TAKEN:
        (tmp_path / f"{name}.py").write_text(f"raise SystemExit('it is {name} of the flow')\n")
    ran = subprocess.run([*command, "run", "flow.toml"], cwd=tmp_path, env=environment(), capture_output=True)
    assert (ran.returncode, json.loads(ran.stdout or b"null")) == (0, {"read": ""}), ran.stderr.decode()


def run(directory: Path, *argv: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*COMMAND, *argv], cwd=directory, env=environment(), input="not for steps", capture_output=True, text=True
    )


IMPORTED = {
    "import time\ntime.sleep(60)\n": "took more than 0.5 s",
    "while True:\n    pass\n": "took more than 0.5 s",
    "import time\nwhile True:\n    try:\n        time.sleep(9)\n    except BaseException:\n        pass\n": "took",
    "import os\nos._exit(3)\n": "terminated the process: exit code 3",
    "import os\nos.kill(os.getpid(), 9)\n": "terminated the process: SIGKILL",
    "raise GeneratorExit\n": "failed: GeneratorExit",
}


@pytest.mark.parametrize("module", IMPORTED)
@pytest.mark.parametrize("command", ["check", "run"])
def test_hanging_or_crashing_import_is_reported(
    graft: Graft, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str, module: str
) -> None:
    names = ["bad", "good"]
    if IMPORTED[module].startswith("took"):
        monkeypatch.setenv("GRAFT_IMPORT_SECONDS", "0.5")
        names.remove("good")  # on a busy machine, it could time out too
    nodes = "".join(f'[nodes.{name}]\npython = "{name}:f"\n' for name in names)
    (tmp_path / "flow.toml").write_text(f'graft = 1\n{nodes}[nodes.worse]\npython = "bad:g"\n')
    (tmp_path / "bad.py").write_text(module)
    (tmp_path / "good.py").write_text("print('imported')\ndef f():\n    pass\n")
    result = graft(command, "flow.toml")
    assert result.code == 2
    assert result.out == ""
    assert result.err.count("error[GR306]") == 2
    assert IMPORTED[module] in result.err


def test_import_timeout_can_be_disabled(graft: Graft, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GRAFT_IMPORT_SECONDS", "inf")
    (tmp_path / "flow.toml").write_text('graft = 1\n[nodes.good]\npython = "good:f"\n')
    (tmp_path / "good.py").write_text("def f():\n    pass\n")
    assert graft("check", "flow.toml").code == 0


def test_subflow_imports_from_its_own_directory(graft: Graft, tmp_path: Path) -> None:
    (tmp_path / "sub").mkdir()
    (tmp_path / "flow.toml").write_text(
        'graft = 1\n[nodes.here]\npython = "steps:f"\n[nodes.below]\nflow = "sub/flow.toml"\n'
        '[outputs]\nhere = "${ here.out }"\nbelow = "${ below.out.x }"\n'
    )
    (tmp_path / "sub" / "flow.toml").write_text(
        'graft = 1\n[nodes.a]\npython = "steps:f"\nwith = { n = 1 }\n'
        '[nodes.b]\npython = "only_below:f"\n[outputs]\nx = "${ a.out + b.out }"\n'
    )
    (tmp_path / "steps.py").write_text("def f():\n    return 'above'\n")
    (tmp_path / "sub" / "steps.py").write_text("def f(n: int) -> int:\n    return n\n")
    (tmp_path / "sub" / "only_below.py").write_text("def f() -> int:\n    return 2\n")
    assert graft("check", "flow.toml").code == 0
    result = graft("run", "flow.toml")
    assert json.loads(result.out) == {"here": "above", "below": 3}


def test_edited_module_is_reloaded(graft: Graft, write: Any) -> None:
    """This also applies to a process that executed an earlier run, such as the scheduler."""
    write("flow.toml", "[nodes.a]\npython = 'edited_steps:f'\n[outputs]\na = '${ a.out }'\n")
    step = "def f():\n    import edited_helper\n    return edited_helper.g()\n"
    write("edited_steps.py", step)
    write("edited_helper.py", "def g(): return 1\n")
    assert json.loads(graft("run", "flow.toml").out) == {"a": 1}
    write("edited_helper.py", "def g(): return 1 // 0\n")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("edited_steps.py", step.replace("return ", "return 10 + "))
    write("edited_helper.py", "def g(): return 2\n")
    assert json.loads(graft("retry", "r").out) == {"a": 12}


def test_cached_step_does_not_run_stale_code(graft: Graft, write: Any) -> None:
    """The module is edited mid-run, so the cache key is computed from the new file."""
    write("module_to_edit.py", "def a(): pass\ndef b(): return 'old'\n")
    write(
        "flow.toml",
        """
        [nodes.a]
        python = "module_to_edit:a"
        [nodes.edit]
        needs = ["a"]
        run = "sed -i 's/old/new one/' module_to_edit.py"
        [nodes.b]
        needs = ["edit"]
        python = "module_to_edit:b"
        cache = "1h"
        [outputs]
        b = "${ b.out }"
        """,
    )
    assert json.loads(graft("run", "flow.toml").out) == {"b": "new one"}
