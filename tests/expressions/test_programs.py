"""Compiled programs: variable lookup, constant folding, error locations and tree validation."""

from __future__ import annotations

from typing import Any

import pytest

from graft.errors import AbsentValue, BudgetExceeded, ExpressionError
from graft.expressions import Budget, Program, ProgramCache, compile_tree, evaluate, free_vars, render, walk
from graft.expressions.trees import MAX_DEPTH

N = ("var", "n")
ABSENT = ("var", "gone.out")


def const(value: Any) -> Any:
    return ("const", value)


def lookup(name: str) -> Any:
    if name == "gone.out":
        raise AbsentValue("`gone` was skipped")
    return {"n": 0, "xs": [1, 2], "r": {"a": None, "f": {"g": 1}}, "fetch.out": {"total": 3}}[name]


ERRORS: list[tuple[Any, type[ExpressionError], str, str]] = [
    (
        ("binary", "/", ("attr", ("var", "fetch.out"), "total"), N),
        ExpressionError,
        "division by zero in `fetch.out.total / n`",
        "fetch.out.total / n",
    ),
    (("list", ("binary", "+", N, const("a"))), ExpressionError, "cannot add int and string in `n + 'a'`", "n + 'a'"),
    (ABSENT, AbsentValue, "`gone` was skipped in `gone.out`", "gone.out"),
    (("attr", ABSENT, "x"), AbsentValue, "`gone` was skipped in `gone.out`", "gone.out"),
    (("attr", ("var", "r"), "x"), AbsentValue, "there is no field `x` in `r.x`", "r.x"),
    (
        ("attr", ("attr", ("var", "r"), "a"), "x"),
        AbsentValue,
        "null has no field `x` in `r.a.x`",
        "r.a.x",
    ),
    (("attr", N, "x"), ExpressionError, "int has no fields: `x` cannot be read in `n.x`", "n.x"),
    (("attr", ("var", "xs"), "x"), ExpressionError, "list has no fields: `x` cannot be read in `xs.x`", "xs.x"),
    (("index", ("var", "xs"), const(2)), AbsentValue, "there is no item 2: the length is 2 in `xs[2]`", "xs[2]"),
    (
        ("index", ("var", "xs"), const("a")),
        ExpressionError,
        "a list index must be an int, got string in `xs['a']`",
        "xs['a']",
    ),
    (("slice", N, None, None), ExpressionError, "int cannot be sliced in `n[:]`", "n[:]"),
    (("unary", "-", const("a")), ExpressionError, "cannot negate string in `-'a'`", "-'a'"),
    (("compare", N, (("<", const("a")),)), ExpressionError, "cannot compare int and string in `n < 'a'`", "n < 'a'"),
    (("compare", N, (("in", N),)), ExpressionError, "int is not a container in `n in n`", "n in n"),
    (("dict", (N, N)), ExpressionError, "table keys must be strings in `{n: n}`", "{n: n}"),
    (
        ("listcomp", const(1), ((("i",), N, ()),)),
        ExpressionError,
        "expected a list, got int in `n`",
        "n",
    ),
    (
        ("listcomp", const(1), ((("i", "j"), ("var", "xs"), ()),)),
        ExpressionError,
        "expected a list of 2 to unpack, got int in `xs`",
        "xs",
    ),
    (
        ("dictcomp", ("local", "i"), const(1), ((("i",), ("var", "xs"), ()),)),
        ExpressionError,
        "table keys must be strings, got int in `i`",
        "i",
    ),
    (("format", ("fmt", ("var", "xs"), "d")), ExpressionError, "cannot format the value with `d`", "f'{xs:d}'"),
    (("binary", "**", const(0), const(-1)), ExpressionError, "division by zero in `0 ** -1`", "0 ** -1"),
    (("binary", "*", const(1e308), const(10)), ExpressionError, "the result is not a finite number", "1e+308 * 10"),
    (("binary", "**", const(1e200), const(2)), ExpressionError, "the result is not a finite number", "1e+200 ** 2"),
]


@pytest.mark.parametrize(("tree", "error", "message", "where"), ERRORS)
def test_error_identifies_the_failing_subexpression(
    tree: Any, error: type[ExpressionError], message: str, where: str
) -> None:
    with pytest.raises(ExpressionError) as caught:
        evaluate(tree, lookup)
    assert type(caught.value) is error
    assert caught.value.message.startswith(message)
    assert caught.value.where == where


def test_long_subexpression_is_truncated_in_messages() -> None:
    with pytest.raises(ExpressionError) as caught:
        evaluate(("binary", "+", N, const("a" * 5000)), lookup)
    assert len(caught.value.message) < 200


DEFAULTS: list[tuple[Any, Any]] = [
    (ABSENT, "other"),
    (("attr", ABSENT, "x"), "other"),
    (("attr", ("var", "r"), "x"), "other"),
    (("attr", ("attr", ("var", "r"), "a"), "x"), "other"),
    (("index", ("var", "xs"), const(9)), "other"),
    (("binary", "+", ("attr", ("var", "r"), "x"), N), "other"),
    (("attr", ("var", "r"), "a"), "other"),  # null
    (N, 0),
]


@pytest.mark.parametrize(("tree", "value"), DEFAULTS)
def test_default_replaces_only_absent_or_null(tree: Any, value: Any) -> None:
    assert evaluate(("call", "default", (tree, const("other")), ()), lookup) == value


def test_default_does_not_hide_errors() -> None:
    with pytest.raises(ExpressionError, match="division by zero"):
        evaluate(("call", "default", (("binary", "/", N, N), const(1)), ()), lookup)
    with pytest.raises(BudgetExceeded):
        evaluate(("call", "default", (("call", "range", (const(10**12),), ()), const(1)), ()), lookup)


def test_default_evaluates_its_fallback_lazily() -> None:
    assert evaluate(("call", "default", (N, ABSENT), ()), lookup) == 0


def test_operators_and_conditions_are_lazy() -> None:
    assert evaluate(("and", N, ABSENT), lookup) == 0
    assert evaluate(("or", const(1), ABSENT), lookup) == 1
    assert evaluate(("if", N, ABSENT, const(2)), lookup) == 2
    assert evaluate(("compare", const(2), (("<", const(1)), ("<", ABSENT))), lookup) is False


def test_a_variable_is_looked_up_once_and_only_when_needed() -> None:
    lookups: list[str] = []

    def request(name: str) -> Any:
        lookups.append(name)
        return [1, 2]

    tree = ("listcomp", ("binary", "+", ("var", "xs"), ("var", "xs")), ((("i",), ("var", "xs"), ()),))
    evaluate(("if", const(True), tree, ("var", "other")), request)
    assert lookups == ["xs"]


def test_constants_are_folded() -> None:
    ones = ("listcomp", const(1), ((("i",), ("call", "range", (const(100),), ()), ()),))
    program = compile_tree(("binary", "+", ("call", "len", (ones,), ()), N))
    assert program(lookup, Budget(max_operations=5)) == 100


def test_failing_constant_is_deferred_until_reached() -> None:
    program = compile_tree(("if", N, ("binary", "/", const(1), const(0)), const("fine")))
    assert program(lookup) == "fine"


def test_comprehension_variables_do_not_leak_or_clash() -> None:
    inner = ("listcomp", ("local", "i"), ((("i",), ("list", ("local", "i"), ("local", "i")), ()),))
    tree = ("listcomp", ("list", ("local", "i"), inner, ("local", "i")), ((("i",), ("var", "xs"), ()),))
    assert evaluate(tree, lookup) == [[1, [1, 1], 1], [2, [2, 2], 2]]


def test_programs_are_reentrant() -> None:
    tree = ("listcomp", ("binary", "+", ("local", "i"), N), ((("i",), ("var", "xs"), ()),))
    program = compile_tree(tree)

    def nested(name: str) -> Any:
        return sum(program(lookup)) if name == "n" else lookup(name)

    assert program(nested) == [4, 5]


def test_a_cache_compiles_a_tree_once_and_keeps_it() -> None:
    cache = ProgramCache()
    tree = ("list", const(1))
    assert cache[tree] is cache[tree]
    assert cache[tree].tree is tree
    assert isinstance(cache[("list", const(1))], Program)
    assert cache[("list", const(True))](lookup) == [True], "equal trees are not the same tree: 1 == True"
    assert len(cache) == 3


MALFORMED: list[Any] = [
    (),
    ("nothing",),
    ("const",),
    ("const", [1]),
    ("const", float("inf")),
    ("const", 1 << 5000),
    ("var",),
    ("var", ["x"]),
    ("local", "unbound"),
    ("attr", N),
    ("attr", N, 3),
    ("binary", "<<", N, N),
    ("binary", "+", N),
    ("unary", "~", N),
    ("compare", N, ()),
    ("compare", N, (("is", N),)),
    ("and",),
    ("if", N, N),
    ("dict", (N,)),
    ("listcomp", N, ()),
    ("listcomp", N, (((), N, ()),)),
    ("listcomp", N, ((("i",), N),)),
    ("format", ("fmt", N, "{}")),
    ("fmt", N, 3),
    ("call", "eval", (N,), ()),
    ("call", "len", (), ()),
    ("call", "len", (N,), (("x", N),)),
    ("call", ["len"], (N,), ()),
    ("call", "default", (N,), ()),
    ("var", ("a",)),
    ("attr", N, None),
    ("index", N, N, N),
    ("listcomp", N, (((3,), N, ()),)),
    "text",
    None,
    3,
]


@pytest.mark.parametrize("tree", MALFORMED, ids=repr)
def test_malformed_tree_is_rejected(tree: Any) -> None:
    with pytest.raises(ExpressionError, match=r"not an expression|bits|finite"):
        compile_tree(tree)


def test_overly_deep_tree_is_rejected_but_renders() -> None:
    tree: Any = N
    for _ in range(100_000):
        tree = ("unary", "-", tree)
    for use in (compile_tree, free_vars, lambda subtree: list(walk(subtree))):
        with pytest.raises(ExpressionError, match=f"deeper than {MAX_DEPTH} levels"):
            use(tree)
    assert render(tree).endswith("…")
    while tree is not N:  # unwind iteratively, since deallocation recurses
        tree = tree[2]


def test_deepest_tree_runs_on_a_deep_call_stack() -> None:
    tree: Any = N
    for _ in range(MAX_DEPTH - 1):
        tree = ("format", tree)

    def at(depth: int) -> Any:
        return at(depth - 1) if depth else compile_tree(tree)(lookup)

    assert at(200) == "0"


def test_repr_handles_an_empty_variable_name() -> None:
    assert repr(compile_tree(("attr", ("var", ""), "a"))) == "<Program .a>"


@pytest.mark.parametrize(("record", "is_there"), [({}, False), ({"note": None}, False), ({"note": ""}, True)])
def test_missing_field_compares_as_null(record: dict[str, Any], is_there: bool) -> None:
    """Regression: `x.note != null`, the idiom for testing an optional field, failed the step."""
    for op, answer in (("!=", is_there), ("==", not is_there)):
        tree = ("compare", ("attr", ("var", "x"), "note"), ((op, const(None)),))
        assert evaluate(tree, {"x": record}.__getitem__) is answer
