"""Several params files, and the numbers in them."""

import json

import pytest

from graft.cli.options.yaml_params import parse_yaml_params
from graft.plan import Param

FLOW = """
    graft = 1
    params = { options.type = "record", region.default = "eu", amount.default = "0" }
    nodes.all.value = "${ params }"
    outputs.params = "${ all.out }"
"""


def test_later_files_override_earlier_ones_field_by_field(graft, write):
    write("flow.toml", FLOW)
    write("base.yaml", "options: {dry_run: true, tags: [a]}\nregion: ap\namount: 1.10")
    write("site.json", '{"options": {"tags": ["b"]}, "region": "us"}')
    result = graft("run", "flow.toml", "--params-file", "base.yaml", "--params-file", "site.json")
    expected = {"options": {"dry_run": True, "tags": ["b"]}, "region": "us", "amount": "1.10"}
    assert json.loads(result.out) == {"params": expected}


def test_a_number_for_a_string_or_decimal_is_refused_with_the_fix(graft, write):
    write("flow.toml", FLOW)
    write("params.json", '{"options": {}, "amount": 19.99}')
    assert 'decimals in quotes, as in "19.99"' in graft("run", "flow.toml", "--params-file", "params.json").err


def untyped(text):
    return parse_yaml_params(f"options: {{a: {text}}}", [Param("options", "record")])["options"]["a"]


def test_untyped_yaml_numbers_are_numbers():
    numbers = {".5": 0.5, "+1": 1, "-.5e1": -5.0, "5.": 5.0, "1_000": 1000, "0x1F": 31, "0o17": 15, "1e3": 1000.0}
    assert repr({text: untyped(text) for text in numbers}) == repr(numbers)
    for text in ("010", "12:30", "1.2.3", "1__0", "inf", ".", "+", "NO"):
        assert untyped(text) == text


@pytest.mark.parametrize("text", [".inf", "-.Inf", ".nan"])
def test_untyped_yaml_numbers_must_be_finite(text):
    with pytest.raises(ValueError, match=r"line 1: .* is not a finite number"):
        untyped(text)
    assert untyped(f"'{text}'") == text
