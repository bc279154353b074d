"""A flow's modules are reloaded when their source changes, and only then."""

import linecache
import os
import sys
import time
import weakref

import pytest

from graft.usercode.functions import resolve
from graft.usercode.loaded_modules import unload_directory, unload_if_changed
from graft.usercode.path_prediction import may_return_paths

COUNTER = "calls = []\ndef f():\n    calls.append(1)\n    return len(calls)\n"


@pytest.fixture(autouse=True)
def import_state(monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    yield
    for name in [name for name in sys.modules if name.startswith("reloaded")]:
        del sys.modules[name]


def run(base):
    unload_if_changed(base)
    return resolve("reloaded:f", base).call({})


def test_a_module_written_just_before_its_import_is_loaded_once(tmp_path, monkeypatch):
    file = tmp_path / "reloaded.py"
    file.write_text(COUNTER)
    written = file.stat().st_ctime_ns
    monkeypatch.setattr(time, "time_ns", lambda: written + 1)
    assert run(tmp_path) == 1
    monkeypatch.setattr(time, "time_ns", lambda: written + 10**10)  # the process stalled
    assert run(tmp_path) == 2


def test_rewriting_the_same_source_keeps_the_module(tmp_path):
    for expected in (1, 2, 3):
        (tmp_path / "reloaded.py").write_text(COUNTER)
        assert run(tmp_path) == expected


def test_an_edit_that_keeps_size_and_mtime_is_loaded(tmp_path):
    (tmp_path / "reloaded.py").write_text("def f():\n    from reloaded_lib.values import N\n    return N\n")
    file = tmp_path / "reloaded_lib" / "values.py"
    file.parent.mkdir()
    for number in range(5):
        file.write_text(f"N = {number}\n")
        os.utime(file, (1000, 1000))
        assert run(tmp_path) == number


def test_an_edit_is_loaded_after_another_flow_took_the_module_name(tmp_path):
    for directory, number in (("a", 1), ("b", 2), ("a", 3)):
        (tmp_path / directory).mkdir(exist_ok=True)
        (tmp_path / directory / "reloaded.py").write_text(f"def f(): return {number}\n")
        assert run(tmp_path / directory) == number


def test_a_submodule_of_a_namespace_package_is_reloaded(tmp_path):
    (tmp_path / "reloaded.py").write_text("from reloaded_lib import values\ndef f(): return values.N\n")
    (tmp_path / "reloaded_lib").mkdir()
    for number in (1, 22):
        (tmp_path / "reloaded_lib" / "values.py").write_text(f"N = {number}\n")
        assert run(tmp_path) == number


def test_the_running_program_is_never_unloaded(tmp_path, monkeypatch):
    monkeypatch.setattr(sys.modules["__main__"], "__file__", str(tmp_path / "reloaded.py"), raising=False)
    for number in (1, 22):
        (tmp_path / "reloaded.py").write_text(f"def f(): return {number}\n")
        assert run(tmp_path) == number
    assert "__main__" in sys.modules


def test_a_module_imported_before_the_flow_is_reloaded(tmp_path):
    (tmp_path / "reloaded.py").write_text("def f(): return 1\n")
    sys.path.append(str(tmp_path))
    __import__("reloaded")
    assert run(tmp_path) == 1
    (tmp_path / "reloaded.py").write_text("def f(): return 2\n")
    assert run(tmp_path) == 2


def test_unloading_a_directory_frees_the_values_and_source_of_its_modules(tmp_path, monkeypatch):
    monkeypatch.setattr("graft.usercode.loaded_modules._next_collection", 0.0, raising=False)
    file = tmp_path / "reloaded.py"
    file.write_text("class Model: ...\nmodel = Model()\ndef f():\n    return model\n")
    may_return_paths(resolve("reloaded:f", tmp_path))
    assert linecache.getline(str(file), 1)  # as a traceback does
    model = weakref.ref(run(tmp_path))
    unload_directory(str(tmp_path))
    assert model() is None
    assert str(file) not in linecache.cache
