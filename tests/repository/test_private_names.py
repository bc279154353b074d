"""Private names whose removal would go unnoticed, because Graft overrides them or has a fallback for them."""

import inspect
import pkgutil
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs" / "internals" / "patches.md").read_text()
ATTRIBUTES = [
    "asyncio:SelectorEventLoop._make_self_pipe",
    "asyncio:SelectorEventLoop._write_to_self",
    "atexit:_clear",
    "atexit:_run_exitfuncs",
    "attr._make:_frozen_setattrs",
    "hypercorn.protocol.h11:H11Protocol._check_protocol",
    "hypercorn.protocol.h11:H11Protocol._create_stream",
    "hypercorn.trio.tcp_server:TCPServer._read_data",
    "importlib._bootstrap:_find_spec",
    "multiprocessing.pool:Pool._guarded_task_generation",
    "subprocess:_fork_exec",
    "threading:_shutdown",
    "typing:SupportsInt._is_protocol",
    "unittest.mock:_patch",
    "unittest.mock:_patch_dict",
    "warnings:_warn_unawaited_coroutine",
]
VARIABLES = {
    "_pytest.monkeypatch": [r"self\._setattr", r"self\._setitem"],
    "concurrent.futures.process": [r"self\._pending_work_items"],
    "concurrent.futures.thread": [r"self\._(initializer|create_worker_context)"],
    "importlib._bootstrap": [r"spec\._initializing"],
    "joblib.executor": ["_executor_args"],
    "joblib.externals.loky.reusable_executor": ["_executor", "_executor_kwargs", "_executor_lock"],
    "unittest.mock": [r"self\.temp_original", r"self\._original", "_active_patches"],
}


@pytest.mark.parametrize("name", ATTRIBUTES)
def test_the_attribute_exists(name):
    assert pkgutil.resolve_name(name)


@pytest.mark.parametrize("module", VARIABLES)
def test_the_module_assigns_the_variables(module):
    source = Path(inspect.getfile(pkgutil.resolve_name(module))).read_text()
    assert [name for name in VARIABLES[module] if not re.search(rf"\b{name}\b(.*,\n)*.* = ", source)] == []


def test_attrs_caches_a_hash_under_the_expected_name():
    assert pkgutil.resolve_name("attr._make:_HASH_CACHE_FIELD") == "_attrs_cached_hash"


def test_httpx2_logs_to_the_logger_that_is_filtered():
    assert pkgutil.resolve_name("httpx2._client:logger").name == "httpx2"


def test_the_page_names_every_private_module_that_is_imported():
    sources = (file.read_text() for package in ("graft", "dsl") for file in (ROOT / package).rglob("*.py"))
    modules = {name for source in sources for name in re.findall(r"^\s*(?:from|import) (_[a-z]+)\b", source, re.M)}
    assert "_signal" in modules
    assert {name for name in modules if f"`{name}" not in PAGE} == set()
