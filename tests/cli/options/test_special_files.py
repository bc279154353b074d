"""Path arguments that refer to infinite devices, pipes with no writer or directories."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from glob import iglob
from pathlib import Path
from typing import Any

import pytest

from graft.platform.files import check_regular, names_matching, read_file
from tests.support.commands import CommandResult, Graft
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS

MEMORY = 3 << 30
COMMANDS: dict[str, tuple[str, ...]] = {
    "flow": ("run", "FILE"),
    "checked": ("check", "FILE"),
    "formatted": ("fmt", "FILE"),
    "params": ("run", "flow.toml", "--params-file", "FILE"),
    "secret": ("run", "secret.toml"),
    "sub-flow": ("check", "calling.toml"),
    "settings": ("config", "check", "FILE"),
    "authority": ("runs", "--server", "SERVER", "--tls-ca", "FILE", "--tls-cert", "FILE", "--tls-key", "FILE"),
    "backup": ("restore", "FILE", "new"),
}


@pytest.fixture(params=[pytest.param("/dev/zero", marks=pytest.mark.release), "fifo", "directory"])
def odd(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    if request.param == "fifo":
        os.mkfifo(tmp_path / "odd.toml")
    elif request.param == "directory":
        (tmp_path / "odd.toml").mkdir()
    else:
        (tmp_path / "odd.toml").symlink_to(request.param)
    return tmp_path / "odd.toml"


def run_with_limits(*arguments: str) -> CommandResult:
    """Run a command in a subprocess that an endless read cannot keep alive."""
    limit = "unlimited" if "secret.toml" in arguments else MEMORY >> 10  # the store's memory map needs address space
    result = subprocess.run(
        ["sh", "-c", f'ulimit -v {limit}; exec "$0" "$@"', sys.executable, "-m", "graft", *arguments],
        capture_output=True,
        text=True,
        stdin=subprocess.DEVNULL,
        timeout=DEFAULT_TIMEOUT_SECONDS,
    )
    return CommandResult(result.returncode, result.stdout, result.stderr)


def test_special_file_is_never_read(graft: Graft, write: Any, odd: Path, closed_port: str) -> None:
    write("flow.toml", 'graft = 1\n[params.p]\ntype = "string"\ndefault = ""\n[nodes.a]\nvalue = 1\n')
    write(
        "secret.toml",
        f'graft = 1\nsecrets.K.file = "{odd}"\n[nodes.a]\nrun = "true"\nenv = {{ K = "${{ secrets.K }}" }}\n',
    )
    write("calling.toml", f'graft = 1\n[nodes.a]\nflow = "{odd}"\n')
    run = run_with_limits if odd.is_char_device() else graft
    for name, command in COMMANDS.items():
        result = run(*({"FILE": str(odd), "SERVER": closed_port}.get(word, word) for word in command))
        assert result.code in (1, 2), (name, result)
        assert "odd.toml" in result.err, (name, result)
        assert any(reason in result.err for reason in ("regular file", "irectory")), (name, result)
        assert "internal error" not in result.err, (name, result)


def test_fifo_is_never_replaced(write: Any, tmp_path: Path, graft: Graft) -> None:
    write("flow.toml", "graft = 1\n[nodes.a]\nvalue = 1\n")
    assert graft("run", "flow.toml").code == 0
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    with open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)) as reader:
        assert graft("graph", "flow.toml", "-o", str(pipe)).code == 0
        assert "a" in reader.read()
    assert graft("backup", str(pipe)).code == 2
    assert pipe.is_fifo()


@pytest.mark.parametrize("command", ["run", "check", "test", "recover"])
def test_overlong_path_is_reported(graft: Graft, command: str) -> None:
    for path in ("a" * 300, "a/" * 3000):
        result = graft(command, path)
        assert result.code == 2
        assert re.search(f"(the path is too long:|there is no (file|directory)) {path[:200]}", result.err)
        assert "details" not in result.err  # no crash file


def test_read_file_rejects_oversized_and_special_files(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_bytes(b"x" * 10)
    assert read_file(file, 10) == b"x" * 10
    with pytest.raises(OSError, match="too large: more than 9 bytes"):
        read_file(file, 9)
    (tmp_path / "link").symlink_to(file)
    assert read_file(tmp_path / "link") == b"x" * 10
    check_regular(file)
    os.mkfifo(tmp_path / "fifo")
    for check in (check_regular, read_file):
        for odd in (tmp_path / "fifo", Path("/dev/null"), Path("/dev/zero")):
            with pytest.raises(OSError, match="not a regular file"):
                check(odd)
        with pytest.raises(IsADirectoryError):
            check(tmp_path)


def test_deleted_working_directory(write: Any, graft: Graft, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    flow = str(write("flow.toml", "graft = 1\n[nodes.a]\nvalue = 1\n"))
    (tmp_path / "gone").mkdir()
    monkeypatch.chdir(tmp_path / "gone")
    (tmp_path / "gone").rmdir()
    for command in (("run", flow), ("dev",)):
        result = graft(*command)
        assert result.code in (1, 2)
        assert "No such file or directory" in result.err
        assert "details" not in result.err  # no crash file
    assert graft("run", flow, "--data", str(tmp_path / "data")).code == 0


def test_dev_rejects_file_as_data_directory(write: Any, graft: Graft) -> None:
    write("taken", "")
    assert graft("dev", "--data", "taken").err.startswith("error: taken/dev.json cannot be written: File exists\n")


def test_patterns_match_like_glob_without_symlink_cycles(tmp_path: Path) -> None:
    for name in ("a/b/c/x.txt", "a/b/x.txt", "a/.hidden/x.txt", "a/.env", "x.txt", "d/y"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    patterns = ["**", "**/*", "**/x.txt", "a/**", "a/**/x.*", "*/**/**/*.txt", "**/b/**", "**/.env", "*", "a/b"]

    def matching_names(pattern: str) -> set[str]:
        return {os.path.normpath(name) for name in names_matching(tmp_path, pattern)}

    for pattern in patterns:
        assert matching_names(pattern) == {
            os.path.normpath(name) for name in iglob(pattern, root_dir=tmp_path, recursive=True)
        }
    before = {pattern: matching_names(pattern) for pattern in patterns}
    for name in ("l", "m"):
        (tmp_path / "a" / "b" / name).symlink_to("..")
    for pattern in patterns:
        assert {name for name in matching_names(pattern) if "l" not in name and "m" not in name} == before[pattern]
