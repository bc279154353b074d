"""Only `graft.reasons` takes a stored reason apart."""

import ast
import re
from pathlib import Path
from typing import get_args

import pytest

from graft import statuses
from graft.reasons import KINDS, SUBKINDS, Kind, Subkind

GRAFT = Path(__file__).parents[2] / "graft"
EXEMPT = {
    "reasons.py": "the parser",
    "engine/driver/state/reason_formatting.py": "rewords reasons for display",
    "dispatch/jobs/runner.py": "the reasons of executors",
    "executors/": "the reasons of Kubernetes and Slurm",
    "service/attribution.py": "a user's `--reason`",
    "utilities/toml_parser.py": "syntax errors",
}
METHODS = re.compile(r"(starts|ends)with|remove(pre|suf)fix|r?(partition|split|find|index)|replace")
PATTERN_METHODS = {"match", "fullmatch", "search", "sub", "findall"}
PREFIXES = {name for name, text in vars(statuses).items() if isinstance(text, str) and text in KINDS | SUBKINDS}


def name_of(node):
    return getattr(node, "attr", None) or getattr(node, "id", "")


def is_reason(node):
    return name_of(node) == "reason" or (name_of(node) == "text" and "reason" in ast.unparse(node))


def is_phrase(node):
    return isinstance(node, ast.JoinedStr) or (isinstance(node, ast.Constant) and " " in str(node.value))


def matches_text(node):
    match node:
        case ast.Call(ast.Attribute(receiver, method), arguments) if METHODS.fullmatch(method):
            names = {name_of(part) for argument in arguments for part in ast.walk(argument)}
            return is_reason(receiver) or bool(names & PREFIXES)
        case ast.Call(ast.Attribute(_, method), arguments) if method in PATTERN_METHODS:
            return any(map(is_reason, arguments))
        case ast.Compare(left, [ast.In() | ast.NotIn()], [right]) if is_reason(right):
            return isinstance(left, ast.Constant | ast.JoinedStr) or name_of(left).isupper()
        case ast.Compare(left, _, [right]) if is_reason(left):
            return any(map(is_phrase, ast.walk(right)))
    return False


def names_unknown_kind(node):
    """Find a misspelled kind, which mypy misses inside a tuple."""
    match node:
        case ast.Compare(ast.Attribute(receiver, "kind" | "subkind" as field), _, [right]):
            names = {part.value for part in ast.walk(right) if isinstance(part, ast.Constant)}
            known = get_args(Kind if field == "kind" else Subkind)
            return "reason" in ast.unparse(receiver) and not names.issubset(known)
    return False


def violations(source):
    return [ast.unparse(node) for node in ast.walk(ast.parse(source)) if matches_text(node) or names_unknown_kind(node)]


def test_no_other_module_matches_the_text_of_a_reason():
    found = []
    for file in GRAFT.rglob("*.py"):
        path = file.relative_to(GRAFT).as_posix()
        source = file.read_text(encoding="utf-8")
        if ("reason" in source or "statuses" in source) and not path.startswith(tuple(EXEMPT)):
            found += [f"{path}: {code}" for code in violations(source)]
    assert found == [], "branch on `parse_reason(text).kind`, or add a field to `graft.reasons.Reason`"


@pytest.mark.parametrize(
    "code",
    [
        "step.reason.startswith('taken from')",
        "reason.partition(': ')",
        "text.removeprefix(SIGNAL)",
        "PATTERN.match(event.reason)",
        "LOST_MEMBER in event.reason",
        "step.reason in ('', 'not asked for')",
        "parse_reason(text).text.endswith('old')",
        "parse_reason(text).kind in ('signal', 'aproval')",
    ],
)
def test_each_form_of_matching_is_found(code):
    assert violations(code) == [code]
