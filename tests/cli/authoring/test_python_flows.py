"""Python flows on the command line."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.commands import Graft
from tests.support.forking import start_forked
from tests.support.waiting import until_sync

GRAFT = str(Path(sys.executable).with_name("graft"))
Write = Callable[[str, str], Path]

GREET = """
    from typing import Literal

    from graft import Context, flow, task

    print("imported")


    @task
    def greet(ctx: Context, who: str) -> str:
        ctx.log("greeting", who)
        return f"Hello, {who}!"


    @task
    async def count(text: str) -> int:
        return len(text)


    @flow(version="1")
    def hello(who: str, mood: Literal["good", "bad"] = "good"):
        '''Say hello.'''
        text = greet(who)
        return {"text": text, "characters": count(text)}
"""


@pytest.fixture(params=["greet_one.py", "greet_two.py:hello", "greet_three:hello"])
def target(request: pytest.FixtureRequest, write: Write) -> str:
    param: str = request.param
    write(param.partition(":")[0].removesuffix(".py") + ".py", GREET)
    return param


def test_python_flow_runs(graft: Graft, target: str) -> None:
    result = graft("run", target, "--who", "Ada", "--id", "one")
    assert (result.code, json.loads(result.out)) == (0, {"text": "Hello, Ada!", "characters": 11})
    assert "greet | greeting Ada" in graft("logs", "one").out


def test_params_become_options(graft: Graft, write: Write) -> None:
    write("greet_help.py", GREET)
    shown = graft("run", "greet_help.py", "--help").out
    assert "--who STRING" in shown
    assert "--mood good|bad" in shown
    wrong = graft("run", "greet_help.py", "--who", "Ada", "--mood", "so-so")
    assert (wrong.code, wrong.out) == (2, "")


def test_exported_flow_runs(graft: Graft, write: Write) -> None:
    write("greet_export.py", GREET)
    exported = graft("export", "greet_export.py")
    assert exported.code == 0
    Path("flow.toml").write_text(exported.out)
    assert graft("fmt", "--check", "flow.toml").code == 0
    assert json.loads(graft("run", "flow.toml", "--who", "Ada").out)["characters"] == 11
    assert graft("export", "flow.toml").out == exported.out


def test_runs_and_schedules_are_found_by_file(graft: Graft, write: Write) -> None:
    write(
        "nightly.py",
        """
        from graft import flow, value

        @flow(name="report", schedules=[{"cron": "0 6 * * *"}])
        def nightly():
            value(1)
        """,
    )
    graft("run", "nightly.py", "--id", "one")
    for flow in ("nightly.py", "nightly.py:nightly"):
        assert json.loads(graft("runs", flow, "--json").out)["run"] == "one"
        assert "06:00:00" in graft("schedule", "next", flow, "--count", "1").out


def test_subflows_are_exported_to_sibling_files(graft: Graft, write: Write) -> None:
    write(
        "nested.py",
        """
        from graft import flow, value

        @flow
        def double(n: int):
            return value(n * 2)

        @flow
        def twice(n: int = 3):
            return {"one": double(n), "all": double.map([1, 2])}
        """,
    )
    refused = graft("export", "nested.py:twice")
    assert (refused.code, "name a file with --output" in refused.err) == (2, True)
    assert graft("export", "nested.py:twice", "-o", "twice.toml").err == "wrote twice.toml\nwrote double.toml\n"
    outputs = {"one": 6, "all": [2, 4]}
    assert json.loads(graft("run", "twice.toml").out) == json.loads(graft("run", "nested.py:twice").out) == outputs


def test_process_exit_during_import_is_reported(graft: Graft, write: Write) -> None:
    write("leaves.py", "import os\nos._exit(3)\n")
    result = graft("check", "leaves.py")
    assert result.code == 2
    assert "terminated the process: exit code 3" in result.err


def test_infinite_loop_times_out(graft: Graft, write: Write, build_clock: str) -> None:
    loop = "while True: clock.now += 1"
    write("endless.py", f"from graft import flow\n{build_clock}\n@flow\ndef endless():\n    {loop}\n")
    result = graft("check", "endless.py")
    assert result.code == 2
    assert "error[GR603]: building the flow took more than 120 s\n --> endless.py:5:" in result.err


STUBBORN = {
    "catches everything": "while True:\n        try: time.sleep(9)\n        except BaseException: pass\n",
    "never returns": "return (9 + len('')) ** 9 ** 9\n",
}


@pytest.mark.parametrize("body", STUBBORN.values(), ids=STUBBORN)
def test_uninterruptible_build_times_out(
    graft: Graft, write: Write, monkeypatch: pytest.MonkeyPatch, body: str
) -> None:
    monkeypatch.setenv("GRAFT_IMPORT_SECONDS", "0.1")
    monkeypatch.setattr("graft.use_cases.flows.python_flows.GRACE_SECONDS", 0.2)
    write("stubborn.py", f"import time\nfrom graft import flow\n@flow\ndef stubborn():\n    {body}")
    result = graft("check", "stubborn.py")
    assert result.code == 2
    assert "more than 0.1 s" in result.err


@pytest.mark.parametrize("name", ["calendar.py", "my-flow.py"])
def test_files_that_cannot_be_imported(graft: Graft, write: Write, name: str) -> None:
    write(name, GREET)
    result = graft("check", name)
    assert (result.code, result.out) == (2, "")
    assert result.err.startswith(f"error: {name}")


def test_package_module_requires_dotted_name(graft: Graft, write: Write) -> None:
    write("boxes/__init__.py", "")
    write("boxes/sizes.py", "SMALL = 3\n")
    write("boxes/flows.py", "from graft import flow, value\nfrom .sizes import SMALL\n@flow\ndef f(): value(SMALL)\n")
    refused = graft("check", "boxes/flows.py")
    assert (refused.code, "`package.module:flow`" in refused.err) == (2, True), refused.err
    assert graft("check", "boxes.flows:f").code == 0


def test_killed_run_resumes(graft: Graft, write: Write) -> None:
    write(
        "steps.py",
        """
        import time
        from pathlib import Path

        from graft import flow, task

        def note(text):
            with open("notes", "a") as file:
                file.write(text)

        @task
        def first() -> int:
            note("first ")
            return 2

        @task
        def second(n: int) -> int:
            note("second ")
            while not Path("go").exists():
                time.sleep(0.01)
            return n + 1

        @flow
        def steps():
            return {"n": second(first())}
        """,
    )
    process = start_forked([GRAFT, "run", "steps.py", "--id", "one"], stderr=subprocess.DEVNULL)
    until_sync(lambda: Path("notes").exists() and "second" in Path("notes").read_text())
    os.kill(process.pid, signal.SIGKILL)
    process.wait()
    Path("go").touch()
    assert json.loads(graft("resume", "one").out) == {"n": 3}
    assert Path("notes").read_text() == "first second second "
