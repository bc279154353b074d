"""The module names in stored plans, values and pickles can be imported, and are what this version stores."""

import pickle
import pickletools
import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

import graft
from graft.stored_names import MOVED
from graft.values.classes import class_reference, find_class
from tests.compatibility.releases import V0_4_0, releases_since
from tests.support.matrices import release_except

ROOT = Path(__file__).parents[2]
STORED = """
    graft.sdk.library.exceptions:RunFailed graft.sdk.library.functions:run graft.sdk.library.handles:Run
    graft.server.cluster:Cluster graft.targets.by_value.loading:restore_code graft.targets.context:Context
    graft.targets.by_value.loading:restore_lru_cache graft.targets.context:KeptFile graft.targets.node_result:Next
    graft.targets.node_result:NodeResult graft.targets.param_validators:ParamValidator graft.targets.secret:Secret
    graft.targets.skip:Skip graft.guest.app:App
"""
RECORDS = "graft.api.anomalies:Anomaly graft.plan.caching:Cache graft.sdk.exceptions:RunFailed"
IMPORT_IN_ISOLATION = """
import os, pkgutil, sys

for name in sys.argv[1:]:
    if os.fork() == 0:
        value = pkgutil.resolve_name(name)
        assert pkgutil.resolve_name(f"{value.__module__}:{value.__qualname__}") is value
        os._exit(0)
    assert os.wait()[1] == 0, name
"""
STORE_TASKS = """
import functools, sys
from pathlib import Path
import graft
from graft.targets.by_value.pickling import store_task

@functools.cache
def helper():
    return graft.Secret

from graft import App, Context, KeptFile, NodeResult, RunFailed, Skip

def task(ctx: Context, file: KeptFile) -> NodeResult:
    raise Skip(helper(), RunFailed, App)

for value in (task, helper):
    print(store_task(value, Path(sys.argv[1])))
"""


@pytest.mark.parametrize("reference", STORED.split())
def test_pickles_use_the_released_name(reference):
    module, _, name = reference.partition(":")
    value = getattr(import_module(module), name)
    data = pickle.dumps(value)
    assert [text for _, text, _ in pickletools.genops(data) if isinstance(text, str)] == [module, name]
    assert pickle.loads(data) is value


def test_stored_values_use_the_released_name_of_a_class():
    assert class_reference(graft.KeptFile) == "graft.targets.context:KeptFile"
    assert find_class("graft.targets.context:KeptFile", import_module) is graft.KeptFile


@pytest.mark.parametrize(("released", "current"), MOVED.items())
def test_an_alias_has_the_objects_of_its_successor(released, current):
    alias, successor = import_module(released), import_module(current)
    names = [name for name, value in vars(successor).items() if callable(value) and not name.startswith("_")]
    assert all(getattr(alias, name) is getattr(successor, name) for name in names)


def test_a_missing_module_below_an_alias_is_reported_by_its_name():
    with pytest.raises(ModuleNotFoundError, match=r"'graft\.targets\.missing'"):
        import_module("graft.targets.missing")


def test_the_manual_imports_only_modules_that_type_checkers_find():
    files = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.py")]
    pattern = re.compile(r"^\s*(?:>>> )?(?:from|import|\.\. auto(?:module)::) (graft\.[\w.]+)", re.MULTILINE)
    paths = {ROOT / module.replace(".", "/") for file in files for module in pattern.findall(file.read_text())}
    assert len(paths) > 5
    assert [path for path in paths if not (path.with_suffix(".py").exists() or (path / "__init__.py").exists())] == []


@pytest.mark.parametrize(
    "names",
    [
        pytest.param("graft.guest.app:App graft.targets.context:Context", marks=pytest.mark.slow, id="sample"),
        pytest.param(STORED + RECORDS, marks=pytest.mark.release, id="all"),
    ],
)
def test_a_stored_name_works_as_the_first_import(names):
    subprocess.run([sys.executable, "-P", "-c", IMPORT_IN_ISOLATION, *names.split()], check=True)


@pytest.mark.slow
@pytest.mark.parametrize("release", release_except(releases_since(V0_4_0), in_ci=[0]))
def test_tasks_are_stored_exactly_as_by_earlier_releases(release, program_of, tmp_path):
    """Their targets are part of plan hashes and cache keys, and their files are part of bundles."""
    (script := tmp_path / "script.py").write_text(STORE_TASKS)
    stored = []
    for name, python in {"previous": program_of(release)[:-2], "current": [sys.executable, "-P"]}.items():
        (base := tmp_path / name).mkdir()
        targets = subprocess.check_output([*python, script, base], text=True)
        stored.append((targets, {file.name: file.read_bytes() for file in base.glob(".graft-tasks/*")}))
    assert len(stored[0][1]) == 3
    assert stored[0] == stored[1]
