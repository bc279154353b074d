"""The pytest plug-in of `previous_suite.py`, which copies it into the release's checkout."""

import json
from importlib import import_module
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).parent
EXPECTED = json.loads((CHECKOUT / "expected.json").read_text())
outcomes = {}


def pytest_sessionstart():
    for name, directory in {"graft": "graft", "graft_dsl": "dsl/graft_dsl"}.items():
        imported = Path(import_module(name).__file__).resolve().parent
        if imported != Path(EXPECTED["root"], directory):
            raise pytest.UsageError(f"the tests would import {imported}: run `pip install -e {EXPECTED['root']}`")


def pytest_collection_modifyitems(items):
    for item in items:
        if reason := EXPECTED["differences"].get(item.nodeid):
            item.add_marker(pytest.mark.xfail(reason=reason, strict=True))


def pytest_runtest_logreport(report):
    if report.skipped and hasattr(report, "wasxfail"):
        outcomes[report.nodeid] = "xfailed"
    elif report.when == "call" and not report.skipped:
        outcomes[report.nodeid] = report.outcome


def pytest_sessionfinish(session):
    if not hasattr(session.config, "workerinput"):
        (CHECKOUT / "outcomes.json").write_text(json.dumps(outcomes))
