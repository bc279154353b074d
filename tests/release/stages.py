"""The stages of `nox -s release`, in the order in which they run."""

from __future__ import annotations

import os
import shlex
import sys
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Stage:
    """A command that runs again if a change affects one of its `inputs`. A pytest command resumes by file."""

    name: str
    command: str
    inputs: tuple[str, ...]
    environment: dict[str, str] = field(default_factory=dict)

    @property
    def is_pytest(self) -> bool:
        return self.command.startswith("pytest")


PYTHON = shlex.quote(sys.executable)
# By default, nox skips a session whose Python is missing, and succeeds.
NOX = os.environ.get("GRAFT_TEST_NOX", "nox") + " --error-on-missing-interpreters --sessions"
PRODUCT = ("graft", "dsl")
SERVERS = {"GRAFT_TEST_SERVERS": "required"}
# `.ci/run` simulates at most 40% as many seeds as each of these stages.
SWEEP = "--at-least 40 --jobs 2"

STAGES = [
    # This goes first because it stops at a file that cannot be imported, which `-n` reports only after all tests.
    Stage("exclusive", "pytest -m exclusive", ("tests", "docs"), SERVERS),
    # The tier takes long, so `-v` names each failure as it happens.
    Stage(
        "tier",
        "pytest -v -n auto -m 'release and not exclusive'",
        ("tests", "docs"),
        SERVERS | {"GRAFT_TEST_SWEEP_SECONDS": "60"},
    ),
    # Without the fork server, every command does its own imports.
    Stage("manual", "pytest -n auto docs", ("docs",), {"GRAFT_TEST_FORK": "0"}),
    Stage("field", f"{PYTHON} -m tests.field --jobs 2", (*PRODUCT, "tests/field")),
    Stage("field-cluster", f"{PYTHON} -m tests.field.cluster", (*PRODUCT, "tests/field")),
    Stage("field-busy", f"{PYTHON} -m tests.field.cluster --at-once", (*PRODUCT, "tests/field")),
    Stage(
        "sim-raft",
        f"{PYTHON} -m tests.simulators --seeds 0:300 --quiet --budget 60 {SWEEP}",
        (*PRODUCT, "tests/simulators"),
    ),
    Stage(
        "sim-engine",
        f"{PYTHON} -m tests.simulators --engine --seeds 0:500 --quiet --budget 60 {SWEEP}",
        (*PRODUCT, "tests/simulators"),
    ),
    Stage(
        "sim-flows",
        f"{PYTHON} -m tests.sim.sweep --core 100 --full 5 --budget 4 {SWEEP}",
        (*PRODUCT, "examples", "tests/sim/sweep.py"),
    ),
    Stage("sim-apps", f"{PYTHON} -m tests.promises --seeds 0:300 --budget 120", (*PRODUCT, "tests/promises")),
    Stage("python-3.14", f"{NOX} pythons-3.14 -- -n 2 -m quick", (*PRODUCT, "tests")),
    Stage("lowest", f"{NOX} smoke_lowest", (*PRODUCT, "tests/transport", "tests/repository/test_pythons.py")),
    Stage("lowest-extras", f"{NOX} extras_lowest", (*PRODUCT, "tests"), SERVERS),
]
