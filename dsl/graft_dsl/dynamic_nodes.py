"""Compilation of the nodes that a step adds at run time.

The nodes are serialized to a flow file first, so that diagnostics can show source lines.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from graft.expressions.budget import Strictness
from graft.plan import Plan
from graft.plan.signature import SignatureResolver
from graft_dsl.compiler import compile_text
from graft_dsl.reader.params import NULL
from graft_dsl.toml.writer import to_toml


def compile_nodes(
    nodes: Mapping[str, Any],
    *,
    name: str,
    secrets: Mapping[str, Mapping[str, str]],
    base: Path,
    python: SignatureResolver | None = None,
    strictness: Strictness = Strictness.STRICT,
) -> Plan:
    """Compile `nodes` to a plan, or raise InvalidFlow. `name` is the file name shown in diagnostics.

    Sub-flows may be outside the project, since the calling step can already read any file.
    """
    document = {"graft": 1, "name": "added", "secrets": dict(secrets), "nodes": _to_toml_value(nodes)}
    text = to_toml(document)
    return compile_text(text, filename=name, base=base, python=python, allow_outside=True, is_strict=strictness).plan


def _to_toml_value(value: Any) -> Any:
    if value is None:
        return NULL
    if isinstance(value, Mapping):
        return {str(key): _to_toml_value(item) for key, item in value.items()}
    return [_to_toml_value(item) for item in value] if isinstance(value, (list, tuple)) else value
