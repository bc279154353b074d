"""The pytest plug-in that applies `tiers.toml`, and makes the quick tier the default."""

import tomllib
from functools import cache
from pathlib import Path

import pytest

from tests.support.forking.client import FORK_VARIABLE

ROOT = Path(__file__).resolve().parents[2]
QUICK = "quick"
PATTERNS = tomllib.loads((ROOT / "tests" / "tiers.toml").read_text())
REAL_STARTS = PATTERNS.pop("real_starts")
NOT_QUICK_HINT = "only the quick tier ran; name a path, or pass -m 'not release' for the tests of CI"


@cache
def listed_paths(marker):
    """Return the files and directories that `tiers.toml` gives a marker."""
    if missing := [pattern for pattern in PATTERNS[marker] if not any(ROOT.glob(pattern))]:
        raise pytest.UsageError(f"tests/tiers.toml lists paths that do not exist: {', '.join(missing)}")
    return frozenset(path for pattern in PATTERNS[marker] for path in ROOT.glob(pattern))


@cache
def markers_of(path):
    return [marker for marker in PATTERNS if not listed_paths(marker).isdisjoint((path, *path.parents))]


def pytest_configure(config):
    option = config.option
    has_selection = option.markexpr or option.keyword or getattr(option, "lf", False)
    if config.args_source is pytest.Config.ArgsSource.TESTPATHS and not has_selection:
        option.markexpr = QUICK


def pytest_ignore_collect(collection_path, config):
    """Do not import the files that the quick tier has no use for."""
    if config.option.markexpr != QUICK:
        return None
    markers = markers_of(collection_path)
    is_quick = QUICK in markers and "slow" not in markers and "release" not in markers
    is_on_the_way = any(path.is_relative_to(collection_path) for path in listed_paths(QUICK))
    return None if is_quick or is_on_the_way else True


@pytest.hookimpl(tryfirst=True)  # before `-m` selects
def pytest_collection_modifyitems(items):
    matrices_in_ci = set()
    for item in items:
        test = item.nodeid.partition("[")[0]
        markers = markers_of(item.path)
        for marker in markers:
            if marker != QUICK:
                item.add_marker(marker)
        if test in REAL_STARTS.values():
            item.add_marker("unforked")
        if item.get_closest_marker("matrix") and not item.get_closest_marker("release"):
            if test in matrices_in_ci:
                item.add_marker("release")
            matrices_in_ci.add(test)
        if item.get_closest_marker("release"):
            item.add_marker("slow")
        if QUICK in markers and not item.get_closest_marker("slow"):
            item.add_marker(QUICK)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    with pytest.MonkeyPatch.context() as patch:
        if item.get_closest_marker("unforked"):
            patch.setenv(FORK_VARIABLE, "0")
        return (yield)


def pytest_terminal_summary(terminalreporter, config):
    if config.option.markexpr == QUICK:
        terminalreporter.write_line(NOT_QUICK_HINT)
