"""The flow language: a compiler from TOML or Python to plans, with a formatter, a JSON Schema and graph output.

Names are imported lazily to keep start-up fast.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from graft.utilities.lazy_imports import lazy_exports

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


__getattr__ = lazy_exports(
    __name__,
    {
        "codes": ["CODES", "explain"],
        "compiler": ["Compiled", "compile_documents", "compile_file", "compile_text"],
        "diagnostics": ["Diagnostic", "render"],
        "grammar.schema": ["json_schema"],
        "graphs": ["render_graph"],
        "params": ["coerce_params"],
        "templates": ["TEMPLATES"],
        "toml.formatter": ["format_text"],
        "toml.writer": ["to_toml"],
    },
)


def __dir__() -> list[str]:
    return sorted([*globals(), *__all__])
