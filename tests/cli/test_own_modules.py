"""The short way to the code of our modules gives what Python's own way gives, or leaves it to that."""

from __future__ import annotations

import os
import py_compile
import subprocess
import sys
from collections.abc import Callable
from importlib.machinery import PathFinder
from importlib.util import cache_from_source, module_from_spec
from pathlib import Path

import pytest

from graft.own_modules import OwnFinder

NAME = "graft.example"
TIMESTAMP = py_compile.PycInvalidationMode.TIMESTAMP


@pytest.fixture
def source(tmp_path: Path) -> Path:
    file = tmp_path / "example.py"
    file.write_text("def f():\n    return 1\n")
    py_compile.compile(str(file), dfile="compiled/elsewhere.py", invalidation_mode=TIMESTAMP)
    return file


def cached(source: Path) -> Path:
    return Path(cache_from_source(str(source)))


def test_a_module_is_what_python_would_have_made(source: Path) -> None:
    ours, pythons = (finder.find_spec(NAME, [str(source.parent)]) for finder in (OwnFinder, PathFinder))
    assert ours is not None
    assert ours.loader is not None
    assert pythons is not None
    module, other = module_from_spec(ours), module_from_spec(pythons)
    ours.loader.exec_module(module)
    assert module.f() == 1
    assert module.f.__code__.co_filename == str(source)
    for name in ("__name__", "__package__", "__file__", "__cached__"):
        assert getattr(module, name) == getattr(other, name)


DOUBTS: dict[str, Callable[[Path], object]] = {
    "another size": lambda source: source.write_text("def f():\n    return 22\n"),
    "another time": lambda source: os.utime(source, (5, 5)),
    "no source": Path.unlink,
    "no code": lambda source: cached(source).unlink(),
    "cut off": lambda source: cached(source).write_bytes(cached(source).read_bytes()[:30]),
    "another Python": lambda source: cached(source).write_bytes(b"xx" + cached(source).read_bytes()[2:]),
    "checked by its hash": lambda source: py_compile.compile(
        str(source), invalidation_mode=py_compile.PycInvalidationMode.CHECKED_HASH
    ),
}


@pytest.mark.parametrize("doubt", DOUBTS)
def test_whatever_is_in_doubt_is_left_to_python(source: Path, doubt: str) -> None:
    DOUBTS[doubt](source)
    assert OwnFinder.find_spec(NAME, [str(source.parent)]) is None


def test_modules_of_others_are_left_to_python(source: Path) -> None:
    assert OwnFinder.find_spec("grafted.example", [str(source.parent)]) is None


def finders_after(code: str, *flags: str) -> str:
    command = [sys.executable, *flags, "-c", f"{code}; import sys; print(sys.meta_path)"]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def test_commands_use_it() -> None:
    assert "OwnFinder" in finders_after("import graft.cli; graft.cli.main(['check', '--help'])")


def test_it_is_not_used_where_python_keeps_other_code() -> None:
    assert "OwnFinder" not in finders_after("import graft.own_modules as own; own.find_own_modules()", "-O", "-B")
