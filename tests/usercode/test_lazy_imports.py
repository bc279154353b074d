"""A `lazy import` counts as the import that it stands for."""

import subprocess
import sys

import pytest

from graft.usercode.event_loops import uses_asyncio
from graft.usercode.functions import resolve
from graft.usercode.loaded_modules import unload_directory
from tests.support.flow_bodies import diagnostics_of, simulate_without_warnings, write_flow

pytestmark = pytest.mark.skipif(sys.version_info < (3, 15), reason="needs `lazy import`")

SCRIPT = """
lazy import json, not_installed
lazy import wsgiref.util
lazy import wsgiref.headers
lazy from statistics import mean
lazy from not_installed.fast import median
from pathlib import Path
from graft.usercode.by_value.pickling import store_task

def step():
    missing = []
    for use in (lambda: not_installed.run, lambda: median):
        try:
            use()
        except ImportError as error:
            missing.append(error.name)
    return mean(json.loads("[1, 2]")), wsgiref.util.__name__, wsgiref.headers.__name__, missing

print(store_task(step, Path.cwd()))
"""
TASKS = """
lazy import asyncio.tasks, slow_helpers, trio
lazy from asyncio import sleep
lazy from slow_helpers import nap

async def module(): await asyncio.sleep(0)
async def member(): await sleep(0)
async def helper(): await nap()
async def helper_module(): await slow_helpers.nap()
async def on_trio(): await trio.sleep(0)
"""


def test_a_task_of_a_script_takes_its_imports_along_and_fails_only_on_use(tmp_path):
    (tmp_path / "script.py").write_text(SCRIPT)
    target = subprocess.check_output([sys.executable, "script.py"], cwd=tmp_path, text=True).strip()
    assert resolve(target, tmp_path).call({}) == (1.5, "wsgiref.util", "wsgiref.headers", ["not_installed"] * 2)


def test_the_event_loop_is_detected_without_importing(tmp_path):
    (tmp_path / "pollers.py").write_text(TASKS)
    (tmp_path / "slow_helpers.py").write_text("import asyncio\nasync def nap(): await asyncio.sleep(0)")
    names = ["module", "member", "helper", "helper_module", "on_trio"]
    try:
        assert [name for name in names if not uses_asyncio(resolve(f"pollers:{name}", tmp_path), tmp_path, "auto")] == [
            "on_trio"
        ]
        assert "slow_helpers" not in sys.modules
    finally:
        unload_directory(str(tmp_path))


def test_a_dag_is_checked_as_with_plain_imports(tmp_path):
    flow = write_flow(tmp_path, "value(clock()) if False else value(1)", head="lazy from time import time as clock")
    assert [item.code for item in diagnostics_of(flow)] == ["GR606"]


def test_a_dag_reads_a_lazily_imported_scope_variable(tmp_path):
    body = "return value(current + 1, for_each=[1, 2])"
    flow = write_flow(tmp_path, body, head="lazy from graft import item as current")
    assert simulate_without_warnings(flow).run.status == "succeeded"
