"""The checks of params that a caller with the flow's code makes before it starts a run."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from graft.errors import InvalidParams
from graft.usercode.param_validators import ParamValidator

if TYPE_CHECKING:
    from graft.plan import Plan


def check_param(validator: ParamValidator, stored: Any) -> list[str]:
    """Return the problems of a param in stored form."""
    try:
        validator.validate(stored)
    except ValueError as error:
        return [f"`{validator.__name__}`: {error}"]
    return []


def invalid_params(plan: Plan, problems: list[str]) -> InvalidParams | None:
    lines = (f"  - {problem}" for problem in problems)
    heading = f"the flow `{plan.name}` cannot start with these params:"
    return InvalidParams("\n".join([heading, *lines])) if problems else None
