"""The import contracts in pyproject.toml hold, and each detects a planted violation."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
CONTRACTS = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
NAMES = {contract["id"]: contract["name"] for contract in CONTRACTS}
PURE = {"errors", "ids", "namespaces", "plan", "expressions", "raft", "engine"}
PURE_UTILITIES = {
    "graft.utilities.caches",
    "graft.utilities.exception_groups",
    "graft.utilities.safe_text",
    "graft.utilities.suggestions",
}

# (file to plant in, the line, the contract that must break). The other contracts may break too.
BREACHES = [
    ("graft/plan/records.py", "import graft.engine", "layers"),
    ("graft/errors.py", "import graft.plan", "layers"),
    ("graft/raft/__init__.py", "import graft.engine", "layers"),
    ("graft/worker/__init__.py", "import graft.raft.driver", "drivers"),
    ("graft/raft/state.py", "import graft.raft.roles", "raft"),
    ("graft/engine/__init__.py", "import graft.usercode", "layers"),
    ("graft/member/cluster/__init__.py", "import graft.cli", "layers"),
    ("graft/testing/__init__.py", "import graft.cli", "layers"),
    ("graft/client/__init__.py", "import graft.engine.driver", "client"),
    ("graft/sdk/starting.py", "import graft.raft", "callers"),
    ("graft/raft/driver/replica.py", "import graft.service", "drivers"),
    ("graft/engine/steps.py", "import graft.engine.driver", "driver-users"),
    ("graft/transport/__init__.py", "import trio_asyncio", "asyncio-bridge"),
    ("graft/engine/__init__.py", "import trio", "pure-cores"),
    ("graft/plan/records.py", "import lmdb", "pure-cores"),
    ("graft/raft/__init__.py", "from random import random", "pure-cores"),
    ("graft/expressions/__init__.py", "import time", "pure-cores"),
    ("graft/ids.py", "import os", "pure-cores"),
    ("graft/engine/driver/orchestrator.py", "import trio", "simulated-flows"),
    ("graft/sim/flow/world/simulation.py", "import graft.storage.store", "simulated-flows"),
    ("graft/sim/tiers.py", "import tests.simulators.raft", "no-tests"),
    ("dsl/graft_dsl/__init__.py", "import graft.engine", "language"),
    ("dsl/graft_dsl/__init__.py", "import graft.interfaces", "language"),
    ("graft/worker/__init__.py", "import graft_dsl", "language-users"),
    ("graft/member/cluster/__init__.py", "from graft_dsl import compile_file", "language-users"),
]


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """A copy of both packages and of the configuration."""
    ignore = shutil.ignore_patterns("__pycache__", "node_modules")
    for package in ("graft", "dsl"):
        shutil.copytree(ROOT / package, tmp_path / package, ignore=ignore)
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    return tmp_path


def lint(tree: Path, *contracts: str) -> tuple[int, str]:
    """Run import-linter on `tree` and return its exit code and output."""
    command = [str(Path(sys.executable).with_name("lint-imports")), "--no-cache"]
    for contract in contracts:
        command += ["--contract", contract]
    environment = os.environ | {"PYTHONPATH": f"{tree}{os.pathsep}{tree / 'dsl'}", "COLUMNS": "200"}
    done = subprocess.run(command, cwd=tree, env=environment, capture_output=True, text=True)
    return done.returncode, done.stdout + done.stderr


def test_repository_satisfies_every_contract(tree: Path) -> None:
    code, output = lint(tree)
    assert code == 0, output
    assert f"Contracts: {len(CONTRACTS)} kept, 0 broken." in output


def test_planted_violations_break_every_contract(tree: Path) -> None:
    for file, line, _ in BREACHES:
        with (tree / file).open("a") as source:
            print(line, file=source)
    _, output = lint(tree)
    assert f"Contracts: 0 kept, {len(CONTRACTS)} broken." in output


@pytest.mark.release
@pytest.mark.parametrize(("file", "line", "contract"), BREACHES, ids=[f"{f} {line}" for f, line, _ in BREACHES])
def test_planted_violation_breaks_its_contract(tree: Path, file: str, line: str, contract: str) -> None:
    path = tree / file
    path.write_text(f"{path.read_text()}\n{line}\n")
    code, output = lint(tree, contract)
    assert code == 1, output
    assert f"{NAMES[contract]} BROKEN" in output


def test_new_package_must_be_assigned_a_layer(tree: Path) -> None:
    (tree / "graft" / "attic").mkdir()
    (tree / "graft" / "attic" / "__init__.py").touch()
    code, output = lint(tree, "layers")
    assert code == 1, output
    assert "attic" in output


def test_every_contract_has_a_planted_violation() -> None:
    assert {contract for _, _, contract in BREACHES} == set(NAMES)


def test_purity_contract_covers_every_pure_package() -> None:
    (contract,) = (contract for contract in CONTRACTS if contract["id"] == "pure-cores")
    exist = {
        package
        for package in PURE
        if any((ROOT / "graft").glob(f"{package}.py")) or (ROOT / "graft" / package / "__init__.py").exists()
    }
    assert set(contract["source_modules"]) == {f"graft.{directory}" for directory in exist} | PURE_UTILITIES
