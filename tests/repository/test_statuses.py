"""Completeness of the tables keyed by status or rejection reason."""

from __future__ import annotations

import ast
from pathlib import Path
from typing import get_args

from graft.api import exit_codes
from graft.cli.render import styles
from graft.engine.lifecycle import ENDING, RUN, STEP
from graft.statuses import FINAL, PAUSES, REJECTION_REASONS, STATUSES, Pause
from graft.transport import server_statuses as transport
from graft_dsl.checks.expression_types import RUN_STATUS, STATUS
from graft_dsl.graphs import model

GRAFT = Path(__file__).resolve().parents[2] / "graft"


def test_transition_tables_match_the_statuses() -> None:
    assert STEP.keys() == STATUSES.keys()
    assert RUN.keys() <= STATUSES.keys()
    assert ENDING.keys() == FINAL


def test_every_pause_reason_is_described() -> None:
    assert get_args(Pause) == tuple(PAUSES)


def test_every_status_has_its_colours() -> None:
    assert styles.STYLES.keys() == STATUSES.keys(), "STYLES in graft/cli/render/styles.py"
    assert model.COLORS.keys() == {*STATUSES, model.UNDONE}, "COLORS in graft_dsl/graphs/model.py"
    assert set(model.SEVERITY) == model.COLORS.keys(), "SEVERITY in graft_dsl/graphs/model.py"


def test_every_run_outcome_has_an_exit_code() -> None:
    assert exit_codes.BY_STATUS.keys() == (FINAL & RUN.keys()) | {"waiting", "uncertain"}


def test_expression_enums_match_the_statuses() -> None:
    assert set(STATUS[1]) == FINAL | {"pending"}
    assert set(RUN_STATUS[1]) == (FINAL & RUN.keys()) | {"running"}


def test_every_rejection_reason_is_registered() -> None:
    given = set(transport.REASONS)
    sources = (file.read_text(encoding="utf-8") for file in GRAFT.rglob("*.py"))
    for source in (source for source in sources if "Rejected(" in source):  # parsing every file takes seconds
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "Rejected":
                reasons = [keyword.value for keyword in node.keywords if keyword.arg == "reason"]
                given |= {
                    reason.value
                    for reason in reasons
                    if isinstance(reason, ast.Constant) and isinstance(reason.value, str)
                }
    assert len(given) > 10
    assert given <= REJECTION_REASONS.keys(), (
        f"REJECTION_REASONS in graft/statuses.py lacks {given - REJECTION_REASONS.keys()}"
    )
