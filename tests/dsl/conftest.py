"""Golden files: `golden/<name>/flow.toml` and its expected `plan.json` or `diagnostics.txt`."""

from __future__ import annotations

import pytest

from graft.utilities.toml_parser import READS_TOML_1_1


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite-golden", action="store_true", help="write what the golden files should hold")


@pytest.fixture(autouse=True)
def _skip_toml_1_1_with_an_old_tomli(request: pytest.FixtureRequest) -> None:
    if not READS_TOML_1_1 and "ok_toml_forms" in request.node.name:
        pytest.skip("this golden file uses TOML 1.1")


@pytest.fixture
def rewrite(request: pytest.FixtureRequest) -> bool:
    return bool(request.config.getoption("--rewrite-golden", default=False))
