"""Qualified names, which assign runs, flows, schedules and other objects to a namespace.

The namespace is part of an object's stored name, so equal names in two namespaces never collide. Names in the default
namespace are unqualified, so data from before namespaces existed needs no migration.
"""

from __future__ import annotations

import re
from typing import Final

from graft.errors import UsageError

DEFAULT_NAMESPACE: Final = "default"
NAMESPACE: Final = re.compile(r"[a-z][a-z0-9-]{0,31}")
SEPARATOR: Final = "^"  # valid in file names, but not in the ids and names that users choose
SELECT_HINT: Final = "use --namespace {}, or set GRAFT_NAMESPACE"


def qualify(namespace: str, name: str) -> str:
    """Return the stored name for an unqualified name."""
    return name if namespace == DEFAULT_NAMESPACE else f"{namespace}{SEPARATOR}{name}"


def namespace_of(name: str) -> str:
    """Return the namespace of a stored name, such as a run id, or of a key that starts with one."""
    namespace, separator, _ = name.partition(SEPARATOR)
    return namespace if separator and NAMESPACE.fullmatch(namespace) else DEFAULT_NAMESPACE


def unqualified(name: str) -> str:
    """Return a stored name without its namespace."""
    return name.removeprefix(qualify(namespace_of(name), ""))


def belongs_to(namespace: str | None, name: str) -> bool:
    """Return whether a stored name is in a namespace. None matches every namespace."""
    return namespace is None or namespace_of(name) == namespace


def stored_name(namespace: str, name: str) -> str:
    """Qualify a caller's name unless it is empty or qualified. Raises UsageError if it names another namespace."""
    other = namespace_of(name)
    if other == DEFAULT_NAMESPACE:
        return name and qualify(namespace, name)
    if other != namespace:
        raise UsageError(f"{name[:80]} is outside the namespace {namespace}", hint=SELECT_HINT.format(other))
    return name


def validate_namespace(name: str) -> str:
    """Return `name`, or raise UsageError if it is invalid."""
    if not NAMESPACE.fullmatch(name):
        hint = "use 1 to 32 lower-case letters, digits and hyphens, starting with a letter"
        raise UsageError(f"{name[:80]!r} is not a valid namespace", hint=hint)
    return name
