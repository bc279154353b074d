"""The effects of a flow's function: they get a warning, and unloading the function has none."""

import gc
import logging
import logging.handlers
import os
import shutil
import subprocess
import tempfile
import traceback
from pathlib import Path

import pytest

import graft
from graft import flow, signal
from graft.worker.attempt import RunningAttempt
from graft.worker.kinds import async_flows
from tests.async_flows.sites import eviction, local, probe, steady_clock  # noqa: F401
from tests.async_flows.tasks import echo
from tests.support.forking import graft_command
from tests.support.waiting import until

# ruff: noqa: F811

CHANGES = {
    "rmtree": lambda work: shutil.rmtree(work, ignore_errors=True),
    "unlink": lambda work: (work / "page").unlink(),
    "rename": lambda work: (work / "page").rename(work / "other"),
    "write": lambda work: (work / "page").write_text(""),
    "os.open": lambda work: os.close(os.open(work / "other", os.O_CREAT)),
    "truncate": lambda work: os.truncate(work / "page", 0),
    "mkdir": lambda work: (work / "other").mkdir(),
    "symlink": lambda work: (work / "other").symlink_to("page"),
    "chmod": lambda work: (work / "page").chmod(0o400),
}


@pytest.fixture
def work(tmp_path):
    directory = tmp_path / "work"
    directory.mkdir()
    (directory / "page").write_text("text")
    return directory


@pytest.fixture
def warnings(monkeypatch):
    """The warnings that steps have logged. These members store no logs."""
    texts = []
    warn = RunningAttempt.warn_about_site

    def record(attempt, site, text):
        texts.append(text)
        warn(attempt, site, text)

    monkeypatch.setattr(RunningAttempt, "warn_about_site", record)
    return texts


def contents(work):
    return {path.name: (path.stat().st_mode, path.stat().st_size) for path in work.glob("*")}


@flow
async def cleans_up(work: str, change: str):
    try:
        await signal("go")
    finally:
        probe.calls.append("cleanup")
        try:
            CHANGES[change](Path(work))
        except Exception:
            probe.calls.append("handler")
        finally:
            probe.calls.append("unwound")


@pytest.mark.parametrize("change", CHANGES)
async def test_unloading_changes_no_file(local, work, monkeypatch, change):
    monkeypatch.setattr(async_flows, "MAX_CACHED", 0)
    before = contents(work)
    await local.start(cleans_up, work=str(work), change=change)
    await until(lambda: "unwound" in probe.calls)
    assert contents(work) == before
    await local.runs.signal("r", "go", None)
    await local.result()
    assert contents(work) != before
    assert "handler" not in probe.calls
    line = CHANGES[change].__code__.co_firstlineno
    assert f"test_effects.py:{line}: an async flow should not change a file" in local.steps()["flow"].reason
    assert "`finally` blocks and `with` exits then really run" in local.steps()["flow"].reason


@flow
async def locks(work: str):
    lock = Path(work, "lock")
    lock.touch(exist_ok=False)  # noqa: ASYNC240
    try:
        await signal("go")
    finally:
        lock.unlink()  # noqa: ASYNC240
        probe.calls.append("unlocked")


async def test_a_flow_that_has_had_an_effect_may_reverse_it_while_it_is_unloaded(local, work, monkeypatch):
    monkeypatch.setattr(async_flows, "MAX_CACHED", 0)
    await local.start(locks, work=str(work))
    await until(lambda: probe.calls)
    await local.runs.signal("r", "go", None)
    await local.result()
    assert not (work / "lock").exists()


@flow
async def appends(work: str):
    for number in range(3):
        with open(Path(work, "page"), "a") as file:  # noqa: ASYNC230
            file.write("more")
        await echo(number)


async def test_a_line_gets_one_warning_which_the_summary_has_too(local, work, eviction, warnings):
    await local.run(appends, work=str(work))
    (warning,) = warnings
    assert "should not change a file" in warning
    assert local.steps()["flow"].reason == f"warning: {warning}"


class Garbage:
    def __init__(self, path):
        self.path = path
        self.cycle = self

    def __del__(self):
        self.path.touch()


@flow
async def harmless(work: str):
    import effect_on_import  # noqa: F401

    Path(work, "page").read_text()  # noqa: ASYNC240
    Path(os.devnull).write_text("discarded")  # noqa: ASYNC240
    tempfile.gettempdir()
    os.kill(os.getpid(), 0)
    print("printed")
    for _ in range(2):
        logging.getLogger("rotating").error("".join(traceback.format_stack()))
    Garbage(Path(work, "collected"))
    gc.collect(0)
    await graft.step("inline", Path(work, "inline").touch)
    return len(await echo(b"x" * 2_000_000))


async def test_imports_logging_steps_and_stored_values_are_not_effects(local, work, monkeypatch, warnings):
    (work / "effect_on_import.py").write_text("open(__file__ + '.seen', 'w').close()")
    monkeypatch.syspath_prepend(work)
    monkeypatch.setattr(tempfile, "tempdir", None)
    handler = logging.handlers.RotatingFileHandler(work / "log", maxBytes=1, backupCount=1, delay=True)
    monkeypatch.setattr(logging.getLogger("rotating"), "handlers", [handler])
    try:
        await local.run(harmless, work=str(work))
    finally:
        handler.close()
    assert {"effect_on_import.py.seen", "log.1", "inline"} <= contents(work).keys()
    assert warnings == []


PUBLISH = """\
import os, pathlib, graft

@graft.flow
async def publish():
    print("Graft writes this to a file")
    try:
        await graft.approval("Publish?", name="review")
        return pathlib.Path("page").read_text()
    finally:
        try:
            open("page", "w").close()
        finally:
            os.close(os.open("page", os.O_WRONLY | os.O_TRUNC))
"""


@pytest.mark.slow
def test_a_command_that_exits_during_a_wait_changes_no_file(work):
    """A real worker has a log, and replaces `open` and `os.open` with functions from the same package as that."""
    (work / "pages.py").write_text(PUBLISH)
    for arguments in (["run", "pages.py", "--id", "p"], ["approve", "p/review"]):
        finished = subprocess.run([*graft_command(), *arguments], cwd=work, input="", capture_output=True, text=True)
    assert finished.stdout == '{"result": "text"}\n'
    assert "pages.py:11: an async flow should not change a file" in finished.stderr
