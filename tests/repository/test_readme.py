"""The README's flows and transcripts. In a transcript, `…` stands for omitted output."""

from __future__ import annotations

import re
import shlex
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from graft.storage.lock import LOCK, read_lock_owner
from tests.support.terminals import Program, graft_process
from tests.support.waiting import until_sync

ROOT = Path(__file__).resolve().parents[2]
README = (ROOT / "README.md").read_text()
FIX = 'effect = "once"'


def find_blocks(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", README, re.DOTALL | re.MULTILINE)


def split_transcript(transcript: str) -> list[tuple[str, str]]:
    """Return each command with the output that is shown for it."""
    return re.findall(r"^\$ (.+)\n((?:(?!\$ ).*\n)*)", transcript, re.MULTILINE)


def matches(shown: str, output: str) -> bool:
    pattern = ".*".join(re.escape(" ".join(part.split())) for part in shown.split("…"))
    return re.match(pattern, " ".join(output.split())) is not None


def arguments_of(command: str) -> list[str]:
    return shlex.split(command.removesuffix("&"), comments=True)[1:]


def run(command: str, directory: Path, code: int = 0) -> str:
    if not command.startswith(("graft ", ".venv/bin/graft ")):
        return subprocess.check_output(command, shell=True, cwd=directory, text=True)
    actual, out, err = graft_process(*arguments_of(command), cwd=directory)
    assert actual == code, err + out
    return err + out


def repeat_until(shown: str, command: str, directory: Path) -> None:
    until_sync(lambda: matches(shown, graft_process(*arguments_of(command), cwd=directory)[1]))


def apply_fix(directory: Path) -> None:
    assert f"add `{FIX}` under `[nodes.book]`" in README
    flow = directory / "flow.toml"
    flow.write_text(flow.read_text().replace("[nodes.book]\n", f"[nodes.book]\n{FIX}\n"))


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (tmp_path / "flow.toml").write_text(find_blocks("toml")[0])
    return tmp_path


def test_the_pipeline_is_an_example() -> None:
    assert find_blocks("toml") == [(ROOT / "examples/sales/sales.toml").read_text()]


def test_the_pipeline_resumes_after_a_kill(project: Path) -> None:
    with ExitStack() as stack:
        for command, shown in split_transcript(find_blocks("console")[1]):
            if command.endswith("&"):
                job = stack.enter_context(Program(*arguments_of(command), cwd=project))
                until_sync(lambda: read_lock_owner(project / ".graft" / LOCK))
            elif command == "kill -9 %%":
                job.send(signal.SIGKILL)
                assert job.end() == -signal.SIGKILL
            elif "# repeat until" in command:
                repeat_until(shown, command, project)
            else:
                output = run(command, project)
                assert matches(shown, output), output
    assert (project / "ledger.txt").read_text() == "42\n"


@pytest.mark.slow
def test_the_simulation_finds_the_bug_and_the_fix_removes_it(project: Path) -> None:
    example = project / "examples/sales/sales.toml"
    example.parent.mkdir(parents=True)
    example.symlink_to(project / "flow.toml")
    ((sweep, shown),) = split_transcript(find_blocks("console")[0])
    (seed,) = re.findall(r"`(--seed \d+)` replays", README)
    rerun = sweep.replace("--seeds 50", seed)
    for command in (sweep, rerun):
        output = run(command, project, code=1)
        assert matches(shown, output), output
    apply_fix(project)
    assert "all invariants held" in run(rerun, project)


@pytest.mark.release
def test_the_ci_job_fails_until_the_fix(project: Path) -> None:
    command, real = re.findall(r"`(graft sim flow\.toml --\w+)`", README)
    (project / "north.txt").write_text("40\n")
    (project / "south.txt").write_text("2\n")
    assert "invariant violated: effects('book') <= 1" in run(command, project, code=1)
    apply_fix(project)
    assert "no violations" in run(command, project)
    assert "2 of 2 tasks ran for real" in run(f"{real} --budget 60s", project)


def test_the_python_flow_succeeds(tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(find_blocks("python")[0])
    assert '{"result": 400}' in run("graft run flow.py", tmp_path)


def test_the_cache_reuses_the_unchanged_item(project: Path) -> None:
    assert 'Add `cache = "1d"` under `[nodes.fetch]`' in README
    flow = project / "flow.toml"
    flow.write_text(flow.read_text().replace("for_each =", 'cache = "1d"\nfor_each ='))
    (project / "north.txt").write_text("40\n")
    (project / "south.txt").write_text("2\n")
    for command, shown in split_transcript(find_blocks("console")[2]):
        output = run(command, project)
        assert matches(shown, output), output
