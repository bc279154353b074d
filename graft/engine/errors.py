"""Errors that originate in the engine, such as timeouts and rejected approvals.

The engine does not know step paths, so it writes `#SCOPE/ORDINAL` instead. `graft.engine.driver.state.paths` resolves
these references for display. No real path starts with `#`.
"""

from __future__ import annotations

from typing import Final

from graft.engine.records import Scope, Step
from graft.engine.replay_rules import ERROR_LOCATION_RULES
from graft.engine.state import State
from graft.plan import ErrorRecord

_MARK: Final = "#"


def step_error(s: State, step: Step, type: str, title: str) -> ErrorRecord:
    if s.meta.rules < ERROR_LOCATION_RULES:
        return ErrorRecord(type, title)
    return ErrorRecord(type, title, node=f"{_MARK}{step.scope}/{step.ordinal}", attempt=step.attempt)


def scope_error(s: State, scope: Scope, type: str, title: str) -> ErrorRecord:
    """Return an error attributed to the step that opened `scope`, if any."""
    parent = s.parent_of(scope)
    return ErrorRecord(type, title) if parent is None else step_error(s, parent, type, title)


def parse_step_reference(node: str) -> tuple[int, int] | None:
    """Parse a `#SCOPE/ORDINAL` reference, or return None for a path."""
    scope, _, ordinal = node.removeprefix(_MARK).partition("/")
    return (int(scope), int(ordinal)) if node.startswith(_MARK) else None
