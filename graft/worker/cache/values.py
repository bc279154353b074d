"""The values in a cache key, as opposed to its files. Workers and the simulator share them.

Values count as JSON, so `1` and `"1"` differ.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import Any, Final

import msgspec

from graft.expressions import brief, free_vars
from graft.plan import Action, Node, Tree
from graft.plan.actions import PythonAction, evaluated_fields
from graft.plan.defaults import without_marks
from graft.worker.failures import StepFailure

DIGEST_BYTES: Final = 16
MAX_NAME: Final = 200  # characters of an expression

# The names of a record's entries that are no files (see `graft.worker.cache.observation`).
EXTENT: Final = "extent:observation"
VARIABLES: Final = "variables:environment"
PROJECT: Final = "project:."
CREDENTIAL_PREFIX: Final = "credential:"
LOCATION_PREFIX: Final = "location:"
METADATA_KINDS: Final = ("mode", "time")

IGNORE_VARIABLE: Final = "GRAFT_CACHE_IGNORE"
IGNORE_HINT: Final = f"if that does not affect the result, list it in {IGNORE_VARIABLE}"


def input_values(node: Node, evaluate: Callable[[Tree], Any], lookup: Callable[[str], Any]) -> dict[str, Any]:
    """Return the action's evaluated inputs, plus a function's map item and a loop's index."""
    values = {}
    for name, tree in _expressions(node.action).items():
        values[name] = without_marks(evaluate(tree))
        if name in ("with_", "env") and tree[0] == "dict":  # the order of these names is part of the code
            values[name] = dict(sorted(values[name].items()))
    if node.for_each is not None and isinstance(node.action, PythonAction):
        values["item"] = without_marks(lookup(node.for_each.name))
    if node.repeat is not None:
        values["index"] = lookup("index")
    return values


def expression_part(node: Node, part: Tree, value: Any) -> tuple[str, bytes]:
    """Return the name and digest of a `${…}` part. Dict order counts unless no computed value can reach the step."""
    is_constant = not (node.needs or node.layers or has_computed_inputs(node.action))
    return f"${{ {brief(part, MAX_NAME)} }}", digest_of(without_marks(value), sort=is_constant)


def has_computed_inputs(action: Action) -> bool:
    return any(map(free_vars, _expressions(action).values()))


def digest_of(value: Any, *, sort: bool = False) -> bytes:
    """Hash a value. Raises StepFailure of type `expression`."""
    try:
        return blake2b(msgspec.json.encode(value, order="sorted" if sort else None), digest_size=DIGEST_BYTES).digest()
    except (ValueError, TypeError, OverflowError, RecursionError) as error:
        raise StepFailure("expression", f"a value of the cache key cannot be encoded as JSON: {error}") from None


def _expressions(action: Action) -> dict[str, Tree]:
    return {name: tree for name in evaluated_fields(type(action)) if isinstance(tree := getattr(action, name), tuple)}
