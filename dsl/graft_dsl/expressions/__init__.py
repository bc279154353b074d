"""The parser and type checker for expressions. The evaluator is in `graft.expressions`."""

from graft_dsl.expressions.checker import check, facts
from graft_dsl.expressions.parsed import Parsed, Problem
from graft_dsl.expressions.parser import parse_bare, parse_claim, parse_expression, parse_key, parse_template
from graft_dsl.expressions.scope import ExpressionScope

__all__ = [
    "ExpressionScope",
    "Parsed",
    "Problem",
    "check",
    "facts",
    "parse_bare",
    "parse_claim",
    "parse_expression",
    "parse_key",
    "parse_template",
]
