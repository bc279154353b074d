"""Any syntax of the running Python is either supported or reported, and never an internal error."""

import ast
import sys

import pytest

from graft.errors import InvalidFlow
from graft_dsl import compile_text

pytestmark = pytest.mark.pure

SUPPORTED = [
    *(f"1 {operator} 2" for operator in ("+", "-", "*", "/", "//", "%", "**", "==", "!=", "<", "<=", ">", ">=")),
    *("1 in [1]", "1 not in (1, 2)", "-1", "+1", "not true", "true and false", "true or false", "1 if true else 2"),
    *("run.id[1:]", "f'{run.id:>3}'", "{'a': 1}['a']", "[x for x in [1] if x]", "{x: 1 for x in ['a']}"),
    *("sum(x for x in [1])", "sorted([1], reverse=true)"),
]
UNSUPPORTED = [
    *(f"1 {operator} 2" for operator in ("@", "<<", ">>", "|", "^", "&", "is", "is not")),
    *("~1", "(x := 1)", "lambda x=1: x", "{1}", "{x for x in [1]}", "await run", "(yield)", "(yield from [1])"),
    *("[*[1]]", "{**{}}", "len(*[[1]])", "len(**{})", "[x async for x in [1]]", "[1][::2]", "[1][0, 1]", "[1][*[0]]"),
    *("t'{run.id}'", "t'a'", "t'{1!r:>3}' t'b'", "f'{t\"{1}\"}'", "b''", "...", "1j", "[1 for run.id in [1]]"),
]
UNPACKING = ["{**x for x in [{}]}", "[*x for x in [[1]]]", "{*x for x in [[1]]}", "sum(*x for x in [[1]])"]
"""Python 3.15 parses these. For an older one, they are syntax errors."""
STATEMENT_PARTS = (ast.stmt, ast.mod, ast.pattern, ast.type_param, ast.excepthandler, ast.type_ignore)


def flow_with(source):
    return f"[nodes.a]\nvalue = '''${{ {source} }}'''"


@pytest.mark.parametrize("source", SUPPORTED)
def test_supported_syntax_compiles(source):
    compile_text(flow_with(source))


@pytest.mark.parametrize("source", [*UNSUPPORTED, *UNPACKING, "x = 1", "import os", "del x"])
def test_other_syntax_is_reported_at_its_line(source):
    with pytest.raises(InvalidFlow) as caught:
        compile_text(flow_with(source))
    assert {(item.code[:3], item.line) for item in caught.value.diagnostics} == {("GR1", 2)}


def test_the_examples_have_every_node_class_of_an_expression():
    """This fails for a new Python that adds one."""
    sources = [*SUPPORTED, *UNSUPPORTED, *(UNPACKING if sys.version_info >= (3, 15) else ())]
    seen = {type(node) for source in sources for node in ast.walk(ast.parse(source, mode="eval"))}
    classes = {cls for cls in vars(ast).values() if isinstance(cls, type) and issubclass(cls, ast.AST)}
    # The docstring of a concrete class is its constructor. That of a deprecated one is prose.
    concrete = {cls for cls in classes if (cls.__doc__ or "").partition("(")[0] == cls.__name__}
    unseen = {cls for cls in concrete - seen if not issubclass(cls, STATEMENT_PARTS)}
    assert unseen == {ast.alias, ast.withitem, ast.match_case, ast.Del}  # Only statements have these.
