"""The flow language: a compiler from TOML or Python to plans, with a formatter, a JSON Schema and graph output.

Names are imported lazily to keep start-up fast.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from graft_dsl.codes import CODES, explain
    from graft_dsl.compiler import Compiled, compile_documents, compile_file, compile_text
    from graft_dsl.diagnostics import Diagnostic, render
    from graft_dsl.grammar.schema import json_schema
    from graft_dsl.graphs import render_graph
    from graft_dsl.params import coerce_params
    from graft_dsl.templates import TEMPLATES
    from graft_dsl.toml.formatter import format_text
    from graft_dsl.toml.writer import to_toml

_MODULES = {
    "Compiled": "compiler",
    "compile_documents": "compiler",
    "compile_file": "compiler",
    "compile_text": "compiler",
    "TEMPLATES": "templates",
    "CODES": "codes",
    "coerce_params": "params",
    "format_text": "toml.formatter",
    "json_schema": "grammar.schema",
    "render_graph": "graphs",
    "explain": "codes",
    "Diagnostic": "diagnostics",
    "render": "diagnostics",
    "to_toml": "toml.writer",
}

__all__ = [
    "CODES",
    "TEMPLATES",
    "Compiled",
    "Diagnostic",
    "coerce_params",
    "compile_documents",
    "compile_file",
    "compile_text",
    "explain",
    "format_text",
    "json_schema",
    "render",
    "render_graph",
    "to_toml",
]


def __getattr__(name: str) -> Any:
    module = _MODULES.get(name)
    if module is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{module}"), name)


def __dir__() -> list[str]:
    return sorted([*globals(), *_MODULES])
