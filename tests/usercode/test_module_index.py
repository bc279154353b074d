"""The index of loaded modules inspects a library once, and never misses or retains a module of the project."""

import gc
import sys
import weakref
from types import ModuleType

from graft.usercode.module_index import ModuleIndex
from graft.usercode.source_tracking import modules_in


def module_at(file, kind=ModuleType):
    module = kind("indexed")
    module.__file__ = file
    return module


def test_a_library_is_inspected_only_once(monkeypatch):
    inspected = []
    index = ModuleIndex(is_library=lambda file: inspected.append(file) or not file.startswith("/project/"))
    monkeypatch.setitem(sys.modules, "indexed", module_at("/library/indexed.py"))
    assert "indexed" not in index.candidates()
    assert "/library/indexed.py" in inspected

    inspected.clear()
    monkeypatch.setitem(sys.modules, "added", module_at("/project/added.py"))
    assert "added" in index.candidates()
    assert inspected == ["/project/added.py"]


def test_a_module_that_replaces_a_library_is_found(monkeypatch):
    monkeypatch.setitem(sys.modules, "indexed", module_at("/project/site-packages/indexed.py"))
    assert modules_in("/project") == {}
    monkeypatch.setitem(sys.modules, "indexed", module_at("/project/indexed.py"))
    assert modules_in("/project") == {"indexed": "/project/indexed.py"}


def test_a_module_is_found_at_its_current_location(monkeypatch):
    module = ModuleType("indexed")
    monkeypatch.setitem(sys.modules, "indexed", module)
    assert modules_in("/project") == {}
    module.__file__ = "/project/indexed.py"
    assert modules_in("/project") == {"indexed": "/project/indexed.py"}
    module.__file__ = "/other/indexed.py"
    assert modules_in("/project") == {}


def test_an_unloaded_module_is_freed():
    sys.modules["indexed"] = module_at("/project/indexed.py")
    assert "indexed" in modules_in("/project")
    reference = weakref.ref(sys.modules.pop("indexed"))
    gc.collect()
    assert reference() is None


def test_a_lazy_library_is_not_loaded(monkeypatch):
    class Lazy(ModuleType):
        def __getattribute__(self, name):
            raise AssertionError(f"reading {name} loaded the module")

    monkeypatch.setitem(sys.modules, "indexed", module_at("/site-packages/indexed.py", Lazy))
    assert modules_in("/project") == {}
