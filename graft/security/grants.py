"""Grants, which give a role in a namespace. Certificates, tokens and sessions all list them as strings.

`author@team` is the author role in the namespace `team`. Without a namespace, `author` and `viewer` apply to `default`,
while `operator` and `member` apply to the cluster and all of its namespaces. Releases without namespaces ignore the
grants that name one, so such a grant never gives more access on an older member.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import lru_cache
from typing import Final

from graft.namespaces import DEFAULT_NAMESPACE, NAMESPACE
from graft.security.roles import ROLES, USER_ROLES

CLUSTER_GRANTS: Final = frozenset({"member", "operator"})


def is_grant(text: str, roles: Collection[str] = ROLES) -> bool:
    """Return whether `text` is a well-formed grant of one of `roles`."""
    role, at, namespace = text.partition("@")
    return role in roles and (not at or (role in USER_ROLES and NAMESPACE.fullmatch(namespace) is not None))


def role_of(grant: str) -> str:
    return grant.partition("@")[0]


def scope_of(grant: str) -> str | None:
    """Return the namespace to which a grant applies, or None if it applies to the whole cluster."""
    return None if grant in CLUSTER_GRANTS else grant.partition("@")[2] or DEFAULT_NAMESPACE


def roles_in(grants: Collection[str], namespace: str) -> frozenset[str]:
    """Return the roles that `grants` give in a namespace.

    The namespace's own operator counts as an author, so `operator` in the result always means the cluster's.
    """
    return _roles_in(frozenset(grants), namespace)


@lru_cache(maxsize=256)
def _roles_in(grants: frozenset[str], namespace: str) -> frozenset[str]:
    applicable = (grant for grant in grants if scope_of(grant) in (None, namespace))
    return frozenset("author" if grant.startswith("operator@") else role_of(grant) for grant in applicable)


def grant_in(namespace: str, role: str) -> str:
    """Return the shortest grant that gives a role in one namespace only."""
    return role if scope_of(role) == namespace else f"{role}@{namespace}"


def are_within(grants: Collection[str], scope: str | None) -> bool:
    """Return whether `grants` give nothing outside a namespace. None is the whole cluster."""
    return scope is None or all(scope_of(grant) == scope for grant in grants)


def granted_namespaces(grants: Collection[str]) -> list[str]:
    """List the namespaces that `grants` name. A grant for the whole cluster counts as one for `default`."""
    return sorted({scope_of(grant) or DEFAULT_NAMESPACE for grant in grants})
