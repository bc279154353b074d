"""Validation of a user's resolution of an uncertain step."""

from __future__ import annotations

from typing import Final

import msgspec

from graft.errors import UsageError
from graft.plan import Node
from graft.plan.types import problems, read_json, render_type

DID: Final = "did"
DID_NOT: Final = "did_not"
ANSWERS: Final = (DID, DID_NOT)
ADD_RESULT_HINT: Final = "add --result JSON"
REMAINING_STEPS: Final = "*"  # as a path: the steps that are uncertain, or would be, only because of a forced failover


def validate_resolution(node: Node, answer: str, result: str) -> bytes | None:
    """Return the encoded result, or None if there is none. Raises UsageError if the resolution is invalid."""
    if answer not in ANSWERS:
        raise UsageError(f"expected the answer {' or '.join(ANSWERS)}, got {answer[:40]!r}")
    if not result:
        return None
    if answer != DID:
        raise UsageError("a step that did not take effect cannot have a result")
    try:
        value = read_json(result)
    except ValueError as error:
        raise UsageError(f"the result is not JSON: {error}", hint="""write a string as --result '"text"'""") from None
    if node.returns is not None and (errors := problems(node.returns, value)):
        hint = f"the step returns {render_type(node.returns)}"
        raise UsageError(f"the result does not match `returns`: {errors[0]}", hint=hint)
    return msgspec.json.encode(value)
