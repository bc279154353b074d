"""Aliases for expressions and types, which plans represent as nested tuples."""

from __future__ import annotations

from typing import Any

Tree = tuple[Any, ...]
"""`("const", 3)`, `("var", "fetch.out")`, `("binary", "+", a, b)` …: see `graft.expressions`."""

Type = Any
"""A value's type as a tree: `"int"`, `("list", T)`, `("record", (("name", T), …))`, …: see `graft.plan.types`."""
