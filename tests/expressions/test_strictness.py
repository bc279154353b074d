"""The misleading values that an evaluation refuses, by example and against an independent model."""

from functools import partial

import pytest
from hypothesis import strategies as st

from graft.errors import ExpressionError
from graft.expressions import compile_tree, render
from graft.expressions.budget import Strictness
from graft_dsl.expressions.parser import parse_expression
from tests.support.matrices import sampled
from tests.support.trees import absent, environments, trees

pytestmark = pytest.mark.pure

PARAMS = {"none": None, "no": " False\n", "zero": "0", "code": "200", "word": "n/a", "data": ["0", "", "NO", "#x"]}
NULL = "is null, which cannot be used in a string"
TEXT = "which would count as true"
NUMERAL = "cannot compare the number"
BOOLEAN = "cannot compare the boolean"


def run(source, strictness=Strictness.STRICT):
    return compile_tree(parse_expression(source).tree)({"params": PARAMS}.__getitem__, strictness=strictness)


@pytest.mark.parametrize(
    ("source", "message", "lenient"),
    [
        ("f'a/{params.none}'", f"`params.none` {NULL}", "a/null"),
        ("f'{params.none:>5}'", f"`params.none` {NULL}", " null"),
        ("f'{null}'", f"`null` {NULL}", "null"),
        ("'a/' + str(params.none)", f"`params.none` {NULL}", "a/null"),
        ("join(['a', params.none], '/')", NULL, "a/null"),
        ("default(f'{params.none}', 'x')", NULL, "null"),
        ("not params.no", f'`params.no` is the text "False", {TEXT}', False),
        ("params.zero and 1", TEXT, 1),
        ("1 and params.zero and 2", TEXT, 2),
        ("1 if (params.zero or '') else 2", TEXT, 1),
        ("bool('false')", TEXT, True),
        ("any([params.no])", TEXT, True),
        ("bit_and(params.zero, 1)", TEXT, 1),
        ("bit_not(params.zero)", TEXT, False),
        ("[1 for x in [params.no] if x]", TEXT, [1]),
        ("[not x for x in params.data if x]", TEXT, [False] * 3),
        ("params.zero != 0", f'{NUMERAL} 0 with the text "0"', True),
        ("1.5 == params.code", NUMERAL, False),
        ("params.code in [200, 201]", NUMERAL, False),
        ("0 not in params.data", NUMERAL, True),
        ("200 in {'200': 1}", NUMERAL, False),
        ("count(params.data, 0)", NUMERAL, 0),
        ("'true' != true", f'{BOOLEAN} true with the text "true"', True),
        ("false == params.no", BOOLEAN, False),
        ("'TRUE' in [true, 1]", BOOLEAN, False),
        ("true in {'true': 1}", BOOLEAN, False),
        ("count(['false'], false)", BOOLEAN, 0),
        ("{'dry': 'true'} == {'dry': true}", BOOLEAN, False),
        ("[{'n': params.zero}] == [{'n': 0}]", NUMERAL, False),
    ],
)
def test_a_misleading_value_is_refused(source, message, lenient):
    with pytest.raises(ExpressionError) as caught:
        run(source)
    assert message in caught.value.message
    assert caught.value.hint
    assert run(source, Strictness.LENIENT) == lenient
    if NULL in message:
        assert run(source, ~Strictness.NULL) == lenient
    else:
        with pytest.raises(ExpressionError):
            run(source, ~Strictness.NULL)


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("f'{default(params.none, 1)} {json(params.none)} {[params.none]}'", "1 null [null]"),
        ("params.zero or '9'", "0"),
        ("params.word and params.zero", "0"),
        ("[x for x in params.data if x and not starts_with(x, '#')]", ["0", "NO"]),
        ("[params.word == 0, '' == 0, 'nan' == 0, '1_0' == 10, params.zero == false]", [False] * 5),
        ("[params.no != true, 'yes' != true, 'true' in [true, 'true'], 'true' != 1]", [True] * 4),
        ("[x in [0, '0'] for x in [0, '0', 1, '1']]", [True, True, False, False]),
        ("[params.zero, 1] == [0, 2]", False),
        ("int(params.code) == 200", True),
    ],
)
def test_a_correct_expression_is_not(source, expected):
    assert run(source) == expected


class Refused(Exception):
    pass


def model(tree, values):
    """Evaluate the trees of `LOGIC` as the manual describes it."""
    value_of = partial(model, values=values)

    def truth(part):
        if (value := value_of(part)) in ("false", "0", "No"):
            raise Refused
        return bool(value), value

    match tree:
        case ("var", name):
            return values[name]
        case ("unary", "not", operand):
            return not truth(operand)[0]
        case ("and", left, right):
            is_true, value = truth(left)
            return value_of(right) if is_true else value
        case ("or", left, right):
            return value_of(left) or value_of(right)
        case ("if", condition, then, otherwise):
            return value_of(then if truth(condition)[0] else otherwise)
        case ("format", _, part):
            if (value := value_of(part)) is None:
                raise Refused
            return f"id {str(value).lower() if isinstance(value, bool) else value}"
        case ("compare", left, ((operator, right),)):
            pair = (value_of(left), value_of(right))
            if any(value in ("0", "7", "1.5") for value in pair) and {int, float} & set(map(type, pair)):
                raise Refused
            return (pair[0] == pair[1]) is (operator == "==")


NAMES = ("a.out", "b.out", "c.out")
SCALARS = st.sampled_from([None, True, False, 0, 7, 1.5, "", "false", "No", "0", "7", "1.5", "n/a"])
LOGIC = st.recursive(
    st.tuples(st.just("var"), st.sampled_from(NAMES)),
    lambda inner: st.one_of(
        st.tuples(st.just("unary"), st.just("not"), inner),
        st.tuples(st.sampled_from(["and", "or"]), inner, inner),
        st.tuples(st.just("if"), inner, inner, inner),
        st.tuples(st.just("format"), st.just(("const", "id ")), inner),
        st.tuples(st.just("compare"), inner, st.tuples(st.tuples(st.sampled_from(["==", "!="]), inner))),
    ),
    max_leaves=5,
)


@sampled(150, LOGIC, st.tuples(SCALARS, SCALARS, SCALARS))
def test_exactly_the_documented_values_are_refused(tree, scalars):
    values = dict(zip(NAMES, scalars, strict=True))
    program = compile_tree(tree)
    try:
        expected = model(tree, values)
    except Refused:
        with pytest.raises(ExpressionError):
            program(values.__getitem__)
    else:
        assert repr(program(values.__getitem__)) == repr(expected), render(tree)


@pytest.mark.slow
@sampled(100, trees(), environments())
def test_strictness_only_adds_its_own_errors(tree, environment):
    def outcome(strictness):
        try:
            return repr(
                compile_tree(tree)(
                    lambda name: environment[name] if name in environment else absent(name), strictness=strictness
                )
            )
        except ExpressionError as error:
            return error.message

    strict = outcome(Strictness.STRICT)
    assert strict == outcome(Strictness.LENIENT) or any(text in strict for text in (NULL, TEXT, NUMERAL, BOOLEAN)), (
        render(tree)
    )
