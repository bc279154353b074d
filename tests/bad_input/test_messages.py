"""Exact messages and exit codes for bad input, which must never cause a traceback.

Each case is a flow and a command. Paths, run ids, pids and times are normalized, and the output is compared with
`messages.txt`. Regenerate it with `GRAFT_REWRITE=1 pytest tests/bad_input`.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from graft.cli import main
from tests.support.forking import graft_command

GOLDEN = Path(__file__).with_name("messages.txt")
REWRITE = os.environ.get("GRAFT_REWRITE") == "1"

DEEP = "(" * 10_000 + "1" + ")" * 10_000
STEP = "graft = 1\nname = 'bad'\n[nodes.a]\n"
PARAM = "graft = 1\nname = 'bad'\n[params.n]\ntype = 'int'\n[nodes.a]\nvalue = '${ 10 / params.n }'\n"

# name -> (flow, further arguments, exit code)
CASES: dict[str, tuple[str, tuple[str, ...], int]] = {
    "toml syntax": ("graft = 1\nname = \n", (), 2),
    "unknown key": (STEP + "run = 'true'\nretrys = 3\n", (), 2),
    "two kinds": (STEP + "run = 'true'\nexec = ['true']\n", (), 2),
    "unknown need": (STEP + "run = 'true'\n[nodes.b]\nneeds = ['aa']\nrun = 'true'\n", (), 2),
    "cycle": (STEP + "needs = ['b']\nrun = 'true'\n[nodes.b]\nneeds = ['a']\nrun = 'true'\n", (), 2),
    "type mismatch between steps": (STEP + "run = 'true'\n[nodes.b]\nvalue = '${ a.out + 1 }'\n", (), 2),
    "missing param": (PARAM, (), 2),
    "param of a wrong type": (PARAM, ("--n", "many"), 2),
    "missing module": (STEP + "python = 'no_such_module:f'\n", (), 2),
    "missing function": (STEP + "python = 'json:no_such_function'\n", (), 2),
    "a script that fails": (STEP + "run = 'echo oops >&2; exit 3'\n", (), 1),
    "a script that is killed": (STEP + "run = 'kill -9 $$'\n", (), 1),
    "not json": (STEP + "run = 'echo {nope'\noutput = 'json'\n", (), 1),
    "result too large": (STEP + "run = 'cat /dev/zero'\n", (), 1),
    "division by zero": (PARAM, ("--n", "0"), 1),
    "nests 10,000 deep": (STEP + f"value = '${{ {DEEP} }}'\n", (), 2),
    "a huge string": (STEP + "value = \"${ 'a' * 10 ** 10 }\"\n", (), 1),
}


def graft(*words: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*graft_command(), *words],
        cwd=cwd,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60,
        env={**os.environ, "NO_COLOR": "1", "COLUMNS": "100"},
    )


def error_text(result: subprocess.CompletedProcess[str], cwd: Path) -> str:
    text = result.stdout + result.stderr
    text = text.replace(str(cwd), "DIR").replace(sys.executable, "PYTHON")
    text = re.sub(r"\bbad-[0-9a-z]{9,}\b", "RUN", text)
    text = re.sub(r"\d+(\.\d+)? ?(ms|s)\b", "TIME", text)
    text = re.sub(r"\d{4}-\d\d-\d\d[T ][\d:.]+Z?", "WHEN", text)
    text = re.sub(r"process \d+", "process PID", text)
    return "\n".join(re.sub(r" {2,}TIME", " TIME", line.rstrip())[:400] for line in text.splitlines())


def golden() -> dict[str, str]:
    parts = re.split(r"^== (.*)\n", GOLDEN.read_text() if GOLDEN.exists() else "", flags=re.MULTILINE)
    return {name: text.rstrip("\n") for name, text in zip(parts[1::2], parts[2::2], strict=True)}


def compare(name: str, text: str) -> None:
    assert "Traceback" not in text
    assert "internal error" not in text
    known = golden()
    if REWRITE:
        known[name] = text
        GOLDEN.write_text("".join(f"== {case}\n{known[case]}\n\n" for case in sorted(known)))
    assert text == known.get(name)


@pytest.mark.parametrize("name", CASES)
def test_message(name: str, tmp_path: Path) -> None:
    flow, arguments, code = CASES[name]
    (tmp_path / "flow.toml").write_text(flow)
    result = graft("run", "flow.toml", *arguments, cwd=tmp_path)
    compare(name, error_text(result, tmp_path))
    assert result.returncode == code


def finished(cwd: Path) -> None:
    (cwd / "flow.toml").write_text(STEP + "run = 'true'\n")
    assert graft("run", "flow.toml", "--id", "kept", cwd=cwd).returncode == 0


def holding(cwd: Path, *arguments: str) -> subprocess.Popen[bytes]:
    """Start a process and wait for its first line, by which time it owns the data directory."""
    owner = subprocess.Popen([sys.executable, *arguments], cwd=cwd, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    assert owner.stderr is not None
    owner.stderr.readline()
    return owner


def test_run_is_submitted_to_the_directory_owner(tmp_path: Path) -> None:
    finished(tmp_path)
    (tmp_path / "long.toml").write_text("graft = 1\nname = 'long'\n[nodes.a]\nrun = 'echo up >&2; sleep 300'\n")
    owner = holding(tmp_path, "-m", "graft", "run", "long.toml")
    try:
        result = graft("run", "flow.toml", cwd=tmp_path)
        assert "Traceback" not in error_text(result, tmp_path)
        assert result.returncode == 0
        assert graft("show", "kept", cwd=tmp_path).returncode == 0  # reads need no lock
    finally:
        owner.kill()
        owner.communicate()


HOLD = """
import sys, time
from pathlib import Path
from graft.storage.store import open_store
store = open_store(Path(".graft"), command="a tool of yours")
print("held", file=sys.stderr, flush=True)
time.sleep(300)
"""


def test_owner_that_accepts_no_runs_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("graft.use_cases.connections.connection.START_SECONDS", 0.1)
    monkeypatch.chdir(tmp_path)
    finished(tmp_path)
    owner = holding(tmp_path, "-c", HOLD)
    try:
        code, text = main(["run", "flow.toml"]), capsys.readouterr().err
        assert str(owner.pid) in text
        assert "a tool of yours" in text
        assert "Traceback" not in text
        assert code == 1
        assert graft("show", "kept", cwd=tmp_path).returncode == 0  # reads need no lock
    finally:
        owner.kill()
        owner.communicate()


def test_newer_store_format_is_rejected(tmp_path: Path) -> None:
    finished(tmp_path)
    format_file = tmp_path / ".graft" / "format"
    original = format_file.read_text()
    format_file.write_text(re.sub(r"\d+", "99", original, count=1))
    result = graft("run", "flow.toml", cwd=tmp_path)
    compare("written by a newer version", error_text(result, tmp_path))
    assert result.returncode == 1
    format_file.write_text(original)
    assert graft("show", "kept", cwd=tmp_path).returncode == 0  # nothing was lost


def test_corrupt_page_is_reported(tmp_path: Path) -> None:
    finished(tmp_path)
    data = next((tmp_path / ".graft" / "store").glob("data*"))
    damaged = bytearray(data.read_bytes())
    for page in range(2, len(damaged) // 4096):
        damaged[page * 4096 + 3900 : page * 4096 + 4096] = b"\xff" * 196  # where a leaf keeps its records
    data.write_bytes(damaged)
    (tmp_path / ".graft" / "lock").write_text("")  # simulate a crash to force a store check
    result = graft("run", "flow.toml", cwd=tmp_path)
    text = error_text(result, tmp_path)
    assert result.returncode == 1
    assert "damaged" in text
    assert ".graft" in text
    assert "Traceback" not in text
    assert "internal error" not in text


def test_a_full_disk_loses_nothing_that_was_recorded(tmp_path: Path) -> None:
    """A file size limit simulates the full disk. The run resumes once it is lifted."""
    nodes = "".join(
        f"[nodes.n{i}]\n{f'needs = [{chr(34)}n{i - 1}{chr(34)}]' if i else ''}\n"
        f"run = 'echo n{i} >> ran; head -c 200000 /dev/zero | tr \"\\\\0\" x'\n"
        for i in range(20)
    )
    (tmp_path / "flow.toml").write_text("graft = 1\nname = 'big'\n" + nodes)
    limited = subprocess.run(
        ["bash", "-c", f"ulimit -f 1500; exec {sys.executable} -m graft run flow.toml --id big"],
        cwd=tmp_path,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert limited.returncode == 1, limited.stderr
    assert "error: no space left for .graft" in limited.stderr
    assert "no recorded data was lost" in limited.stderr
    assert "Traceback" not in limited.stderr
    before = set((tmp_path / "ran").read_text().split())
    resumed = graft("resume", "big", cwd=tmp_path)
    assert resumed.returncode == 0, resumed.stderr
    ran = (tmp_path / "ran").read_text().split()
    again = [name for name in before if ran.count(name) > 1]
    assert len(again) <= 1  # only the step whose result could not be stored
    assert set(ran) == {f"n{i}" for i in range(20)}
