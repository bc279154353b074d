"""The keys that may reference secrets, derived from the plan's actions."""

from __future__ import annotations

from graft.plan.actions import ACTIONS, evaluated_fields
from graft_dsl.declarations import NodeDecl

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


def may_be_secret(key: str, node: NodeDecl | None) -> bool:
    """Return whether `key` may reference a secret. `node` is None for `[defaults]`."""
    kind = "" if node is None else node.kind
    key = "url" if key in ("http", "notify") else key  # the shorthand `http = URL`
    return key.removeprefix(f"{kind}.") in _SECRET_KEYS.get(kind, _COMMON)
