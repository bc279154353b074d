"""Qualified names, which assign runs, flows, schedules and other objects to a namespace.

The namespace is part of an object's stored name, so equal names in two namespaces never collide. Names in the default
namespace are unqualified, so data from before namespaces existed needs no migration.
"""

from __future__ import annotations

import re
from typing import Final

DEFAULT_NAMESPACE: Final = "default"
NAMESPACE: Final = re.compile(r"[a-z][a-z0-9-]{0,31}")
SEPARATOR: Final = "^"  # valid in file names, but not in the ids and names that users choose


def qualify(namespace: str, name: str) -> str:
    """Return the stored name for an unqualified name."""
    return name if namespace == DEFAULT_NAMESPACE else f"{namespace}{SEPARATOR}{name}"


def namespace_of(name: str) -> str:
    """Return the namespace of a stored name, such as a run id."""
    namespace, separator, _ = name.partition(SEPARATOR)
    return namespace if separator else DEFAULT_NAMESPACE


def unqualified(name: str) -> str:
    """Return a stored name without its namespace."""
    return name.split(SEPARATOR, 1)[-1]
