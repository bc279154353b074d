"""Codes for expressions."""

from __future__ import annotations

from graft_dsl.codes.code import Code, code


def _when(bad: str, good: str) -> tuple[str, str]:
    def flow(text: str) -> str:
        return f"[params.n]\ntype = 'int'\n[nodes.a]\nrun = 'true'\nwhen = \"{text}\""

    return flow(bad), flow(good)


def _value(bad: str, good: str) -> tuple[str, str]:
    def flow(text: str) -> str:
        return f"[params.names]\ntype = 'list[string]'\n[nodes.a]\nvalue = \"{text}\""

    return flow(bad), flow(good)


_FETCH = "[nodes.fetch]\nrun = 'true'\noutput = 'json'\nreturns = { total = 'int', note = 'string?' }\n"
_MAYBE = "[nodes.fetch]\nwhen = 'params.n > 0'\nrun = 'true'\n[params.n]\ntype = 'int'\n"

CODES: tuple[Code, ...] = (
    code(
        "GR101",
        "invalid expression syntax",
        "Expressions are a subset of Python: literals, names, `a.b`, `a[0]`, arithmetic, comparisons, `and`, `or`, "
        "`not`, `in`, `x if c else y`, comprehensions, f-strings and function calls. If a field name is a keyword, "
        "write `fetch.out['from']`.",
        *_when("params.n >", "params.n > 3"),
    ),
    code(
        "GR102",
        "expression too large",
        "An expression is limited to 10,000 characters and 80 levels of nesting. Split it into `value` nodes, or use "
        "a Python function.",
        *_value("${ " + "(" * 90 + "1" + ")" * 90 + " }", "${ 1 }"),
    ),
    code(
        "GR103",
        "unsupported syntax",
        "Lambdas, assignments, sets, `*args`, `await`, `yield` and slice steps are not supported, so that expressions"
        " can be checked statically and evaluated within a budget.",
        *_value("${ params.names[::2] }", "${ params.names[0:2] }"),
    ),
    code(
        "GR104",
        "values have no methods",
        "Use functions instead: `lower(x)` for `x.lower()`, `join(items, ', ')` for `', '.join(items)`, and "
        "`default(x.key, y)` for `x.get('key', y)`.",
        *_value("${ params.names[0].upper() }", "${ upper(params.names[0]) }"),
    ),
    code(
        "GR105",
        "unknown function",
        "Only the built-in functions in the expression reference are available.",
        *_value("${ size(params.names) }", "${ len(params.names) }"),
    ),
    code(
        "GR106",
        "wrong arguments",
        "The number or names of the arguments do not match the function's signature.",
        *_value("${ len() }", "${ len(params.names) }"),
    ),
    code(
        "GR107",
        "name starts with `_`",
        "Such names are reserved. To read such a field, write `x['_name']`.",
        *_value("${ params._x }", "${ params.names }"),
    ),
    code(
        "GR108",
        "unsupported literal",
        "Only JSON values are supported, not bytes, complex numbers or `...`. Integers are limited to 1023 bits, and "
        "floats must be finite.",
        *_value("${ b'x' }", "${ 'x' }"),
    ),
    code(
        "GR109",
        "unsupported operator",
        "The operators are `+ - * / // % ** == != < <= > >=`, `in`, `not in`, `and`, `or` and `not`. Use `==` to "
        "compare with null.",
        *_value("${ 6 ^ 3 }", "${ 6 ** 3 }"),
    ),
    code(
        "GR110",
        "invalid template",
        "Every `${` must be followed by an expression and `}`. Write `$${` for a literal `${`, except in `run`.",
        *_value("${ params.names", "${ params.names }"),
    ),
    code(
        "GR111",
        "invalid format spec",
        "An f-string accepts a constant format spec such as `>8` or `.2f`, with a width of at most 1000. `!r` and "
        "`{x=}` are not supported.",
        *_value("${ f'{params.names[0]!r}' }", "${ f'{params.names[0]:>8}' }"),
    ),
    code(
        "GR112",
        "invalid loop variable",
        "A comprehension variable must be a plain name. It cannot start with `_`, or shadow a function, `params`, "
        "`run` or `secrets`.",
        *_value("${ [len for len in params.names] }", "${ [name for name in params.names] }"),
    ),
    code(
        "GR120",
        "unknown name",
        "An expression can use `params`, `run`, `secrets`, and the `out`, `error`, `status` and `attempts` of nodes "
        "in scope. A mapped node also has its item and `index`. A sub-flow sees only its own params.",
        *_value("${ parms.names }", "${ params.names }"),
    ),
    code(
        "GR121",
        "unknown field",
        "The type declared by `params`, `returns` or a Python annotation has no such field.",
        _FETCH + "[nodes.a]\nvalue = '${ fetch.out.totl }'",
        _FETCH + "[nodes.a]\nvalue = '${ fetch.out.total }'",
    ),
    code(
        "GR122",
        "node used as a value",
        "Select a field: `fetch.out`, `fetch.error`, `fetch.status` or `fetch.attempts`.",
        _FETCH + "[nodes.a]\nvalue = '${ fetch.total }'",
        _FETCH + "[nodes.a]\nvalue = '${ fetch.out.total }'",
    ),
    code(
        "GR123",
        "result may be absent",
        "The node may be skipped or may not have run. Provide a fallback with `default(x, …)`.",
        _MAYBE + "[outputs]\ntext = '${ fetch.out }'",
        _MAYBE + "[outputs]\ntext = \"${ default(fetch.out, '') }\"",
    ),
    code(
        "GR124",
        "variable not allowed here",
        "Secrets are allowed only in `env`, `headers`, `bearer`, `stdin`, an HTTP `url` and the `with` of a Python "
        "function, to keep them out of results, logs and keys. A secret can also be the whole value of a sub-flow's "
        "secret param, if the sub-flow uses that param only in these places.",
        "[secrets.token]\nenv = 'TOKEN'\n[nodes.a]\nvalue = '${ secrets.token }'",
        "[secrets.token]\nenv = 'TOKEN'\n[nodes.a]\nrun = 'true'\nenv = { TOKEN = '${ secrets.token }' }",
    ),
    code(
        "GR125",
        "value may be null",
        "The value has an optional type. Use `default(x.name, y)` or `x.name if x != null else y`.",
        _FETCH + "[nodes.a]\nvalue = '${ upper(fetch.out.note) }'",
        _FETCH + "[nodes.a]\nvalue = \"${ upper(fetch.out.note or '') }\"",
    ),
    code(
        "GR126",
        "null in a string",
        """
        The value has an optional type, and null in a string fails the step. Use `default(x, y)`, test the value in
        `when`, or write `json(x)` for the text `null`. The `when` may be that of the node, of a group around it, or of
        a node that it depends on. Null is allowed in `stdin`, `notify`, `ask` and `fail`, in undos and `finally`, and
        in the `[outputs]` of a flow that no other flow calls.
        """,
        _FETCH + "[nodes.a]\nvalue = 'notes/${ fetch.out.note }'",
        _FETCH + "[nodes.a]\nvalue = \"notes/${ default(fetch.out.note, 'none') }\"",
    ),
    code(
        "GR130",
        "unsupported operand types",
        "The operator is not defined for these types.",
        *_value("${ params.names + 1 }", "${ params.names + ['more'] }"),
    ),
    code(
        "GR131",
        "wrong argument type",
        "The function does not accept an argument of this type.",
        *_value("${ upper(params.names) }", "${ upper(params.names[0]) }"),
    ),
    code(
        "GR132",
        "type mismatch",
        "The expression does not have the type that this key requires.",
        *_when("params.n", "params.n > 0"),
    ),
    code(
        "GR133",
        "non-overlapping comparison",
        "Values of these types can never be equal.",
        *_when("params.n == 'three'", "params.n == 3"),
    ),
)
