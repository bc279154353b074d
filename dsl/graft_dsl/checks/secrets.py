"""The keys that may reference secrets, derived from the plan's actions."""

from __future__ import annotations

from graft.plan import Tree
from graft.plan.actions import ACTIONS, evaluated_fields
from graft_dsl.declarations import Expr, NodeDecl

_SECRET_KEYS: dict[str, frozenset[str]] = {
    kind: frozenset(name.rstrip("_") for name in action.secrets) for kind, action in ACTIONS.items()
}
_EVALUATED_KEYS: dict[str, set[str]] = {
    kind: {name.rstrip("_") for name in evaluated_fields(action)} for kind, action in ACTIONS.items()
}
_COMMON = frozenset(
    key
    for keys in _SECRET_KEYS.values()
    for key in keys
    if all(key in _SECRET_KEYS[k] for k in ACTIONS if key in _EVALUATED_KEYS[k])
)
"""Keys that accept secrets on every kind that has them, and therefore in `[defaults]`."""


def _describe_secret_keys() -> str:
    keys = [f"`{key}`" for key in sorted(_COMMON)]
    keys += [f"the `{key}` of `{kind}`" for kind, own in _SECRET_KEYS.items() for key in sorted(own - _COMMON)]
    return f"secrets can be used only in {', '.join(keys[:-1])} and {keys[-1]}"


NO_SECRETS = {"secrets": _describe_secret_keys()}
PASSING_HINT = "pass the secret as the whole value of a secret param, and build on it in the steps of the sub-flow"


def may_be_secret(key: str, node: NodeDecl | None) -> bool:
    """Return whether `key` may reference a secret. `node` is None for `[defaults]`."""
    kind = "" if node is None else node.kind
    key = "url" if key in ("http", "notify") else key  # the shorthand `http = URL`
    return key.removeprefix(f"{kind}.") in _SECRET_KEYS.get(kind, _COMMON)


def secret_name(tree: Tree) -> str | None:
    """Return the name of the declared secret that a tree consists of, if any."""
    match tree:
        case ("var", str(name)) if name.startswith("secrets."):
            return name.removeprefix("secrets.")
    return None


def passed_arguments(node: NodeDecl | None) -> dict[str, Expr]:
    """Return the `with` of a `flow` node by param, and nothing for any other node."""
    arguments = node.keys.get("with") if node is not None and node.kind == "flow" else None
    return arguments.items if arguments is not None and isinstance(arguments.items, dict) else {}


def is_passed_secret(node: NodeDecl | None, expr: Expr) -> bool:
    """Return whether `expr` is a declared secret that is a whole argument of a sub-flow."""
    return secret_name(expr.tree) is not None and expr in passed_arguments(node).values()
