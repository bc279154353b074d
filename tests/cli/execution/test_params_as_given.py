"""Options and params files reach the flow as they were given."""

import json

import pytest


@pytest.fixture
def received(graft, write):
    def run(type_, *arguments):
        write("flow.toml", f"params.p.type = '{type_}'\nnodes.a.value = 1\noutputs.p = '${{ params.p }}'")
        result = graft("run", "flow.toml", *arguments)
        assert (result.code, "warning" in result.err) == (0, False), result.err
        return json.loads(result.out)["p"]

    return run


@pytest.mark.parametrize(
    ("type_", "texts", "expected"),
    [
        ("string?", [""], ""),
        ("string?", ["null"], None),
        ("int?", [""], None),
        ("any", ["12"], 12),
        ("list[string]", ["a, b"], ["a", "b"]),
        ("list[string]", [""], []),
        ("list[string]", ["Doe, Jane", " Bob", ""], ["Doe, Jane", " Bob", ""]),
        ("list[string]", ['["a, b"]', "c"], ["a, b", "c"]),
    ],
)
def test_options(received, type_, texts, expected):
    assert received(type_, *(f"--p={text}" for text in texts)) == expected


@pytest.mark.parametrize(("name", "form"), [("p.json", '{"p": "%s"}'), ("p.toml", 'p = "%s"'), ("p.yaml", 'p: "%s"')])
@pytest.mark.parametrize(
    ("type_", "text"), [("string?", ""), ("string?", "null"), ("any", "12"), ("int | string", "1")]
)
def test_a_string_in_a_file_stays_one(received, write, name, form, type_, text):
    write(name, form % text)
    assert received(type_, "--params-file", name) == text


def test_an_option_that_is_named_like_a_param_is_refused_until_a_file_sets_that(graft, write):
    write("flow.toml", "params.id.default = 'all'\nnodes.a.value = 1\noutputs.id = '${ params.id }'")
    result = graft("run", "flow.toml", "--id", "cust-7")
    assert (result.code, result.out) == (2, "")
    assert "--id is an option of `graft run`, and does not set the param `id`" in result.err
    write("p.json", '{"id": "cust-7"}')
    assert json.loads(graft("run", "flow.toml", "--id", "r", "--params-file", "p.json").out) == {"id": "cust-7"}
    assert json.loads(graft("run", "flow.toml").out) == {"id": "all"}
