"""The roles that a certificate can grant. Each method in graft.proto declares which roles may call it."""

from __future__ import annotations

from typing import Literal, get_args

Role = Literal["member", "operator", "author", "viewer"]

ROLES: frozenset[str] = frozenset(get_args(Role))
USER_ROLES: tuple[str, ...] = ("operator", "author", "viewer")  # those that an API token or a session can have

CALLERS: dict[str, frozenset[str]] = {
    "NOBODY": frozenset(),
    "MEMBERS": frozenset({"member"}),
    "OPERATORS": frozenset({"operator"}),
    "AUTHORS": frozenset({"operator", "author"}),
    "READERS": ROLES,
}
"""The roles for each value of the `Callers` enum in graft.proto."""
