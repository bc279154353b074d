"""Naming rules. The `*_problem` functions return a phrase such as "is reserved", or None for a valid name."""

from __future__ import annotations

import re
from collections.abc import Container
from functools import lru_cache
from itertools import chain, count

from graft.expressions.trees import ROOTS, WORDS

NAME = re.compile(r"[A-Za-z][A-Za-z0-9_]*")
NODE_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_\-]*")
FLOW_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.\-]*")
TARGET = re.compile(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)*:[A-Za-z_]\w*(\.[A-Za-z_]\w*)*")
"""A Python target: `package.module:name`."""
MAX_NAME = 100


def name_problem(name: str) -> str | None:
    """Validate the name of a param or secret."""
    if not NAME.fullmatch(name):
        return "is not an identifier"
    if len(name) > MAX_NAME:
        return f"is longer than {MAX_NAME} characters"
    return "is a keyword" if name in WORDS or name == "none" else None


RESERVED_NODE_NAMES = frozenset(ROOTS) - {"index"}
"""Roots with fields: `run.status` would be ambiguous if a node were named `run`."""


def node_name_problem(name: str) -> str | None:
    """Validate a node name.

    Function names such as `count` are allowed, since calls are unambiguous. Keywords and names with dashes are
    referenced as `nodes['build-wheel'].out`.
    """
    if name in RESERVED_NODE_NAMES:
        return "is reserved"
    if not NODE_NAME.fullmatch(name):
        return "is not an identifier"
    return f"is longer than {MAX_NAME} characters" if len(name) > MAX_NAME else None


def item_name_problem(name: str) -> str | None:
    """Validate an item name (`as`), which expressions use as a bare variable."""
    if name == "item":
        return None
    return "is reserved" if name in ROOTS else name_problem(name)


@lru_cache(maxsize=1024)
def sanitize_name(name: str, suffix: str = "step") -> str:
    """Return a valid name similar to `name`."""
    sanitized = re.sub(r"[^\w-]+" if suffix == "step" else r"\W+", "_", name, flags=re.ASCII).strip("_-")[:MAX_NAME]
    if not sanitized or not sanitized[0].isalpha():
        sanitized = f"n_{sanitized}".rstrip("_")
    problem = node_name_problem(sanitized) if suffix == "step" else item_name_problem(sanitized)
    return sanitized if problem is None else f"{sanitized}_{suffix}"


def unique_name(name: str, taken: Container[str], separator: str = "-") -> str:
    """Return `name`, with a numeric suffix if it is taken."""
    numbered = (f"{name}{separator}{number}" for number in count(2))
    return next(candidate for candidate in chain([name], numbered) if candidate not in taken)


def flow_name(stem: str) -> str:
    """Derive a flow name from a file stem."""
    sanitized = re.sub(r"[^A-Za-z0-9_.\-]+", "-", stem).strip("-._")[:MAX_NAME]
    return sanitized if sanitized and FLOW_NAME.fullmatch(sanitized) else "flow"
