"""Parsing TOML, YAML and JSON into trees with line numbers."""

from __future__ import annotations

import json
from typing import Any

import pytest
import tomli
from hypothesis import strategies as st

from graft.config.syntax import MAX_NODES, ConfigSyntaxError, parse
from tests.support.matrices import sampled

SAME = {
    "toml": 'node_id = "a"\n\n[transport]\nlisten_port = 7401\n[resources]\nslots = { run = 4 }\n',
    "yaml": "node_id: a\n\ntransport:\n  listen_port: 7401\nresources:\n  slots: { run: 4 }\n",
    "json": '{"node_id": "a",\n\n"transport": {\n"listen_port": 7401},\n"resources":\n{"slots": {"run": 4}}}',
}


@pytest.mark.parametrize("format_", SAME)
def test_all_formats_yield_the_same_tree_and_lines(format_: str) -> None:
    parsed = parse(SAME[format_], format_)
    assert parsed.tree == {"node_id": "a", "transport": {"listen_port": 7401}, "resources": {"slots": {"run": 4}}}
    assert parsed.lines["node_id",] == 1
    assert parsed.lines["transport", "listen_port"] == 4
    assert parsed.lines["resources", "slots", "run"] == 6


def test_multiline_toml_value_maps_to_its_first_line() -> None:
    text = 'a = [\n  1,\n\n  2]\nb = """\n[not.a.table]\nc = 1\n"""\n[t]\n# comment\n\nd.e = 1\n[t.u]\nf = 1\n'
    lines = parse(text, "toml").lines
    assert lines == {
        ("a",): 1, ("b",): 5, ("t",): 9, ("t", "d"): 12, ("t", "d", "e"): 12, ("t", "u"): 13, ("t", "u", "f"): 14,
    }  # fmt: skip


def test_only_toml_newlines_count_as_line_breaks() -> None:
    assert parse("a = 'x\u2028y\x85z'\r\nb = 1", "toml").lines == {("a",): 1, ("b",): 2}


def test_yaml_follows_the_core_schema_of_1_2() -> None:
    text = "a: no\nb: 22:30\nc: 010\nd: 0o10\ne: 2026-03-01\nf: '7'\ng: 1e3\nh: ~\ni: 1_000\nj: true\nk: |\n  1\n"
    assert parse(text, "yaml").tree == {
        "a": "no", "b": "22:30", "c": 10, "d": 8, "e": "2026-03-01", "f": "7", "g": 1000.0, "h": None, "i": "1_000",
        "j": True, "k": "1\n",
    }  # fmt: skip


BAD = [
    ("toml", "a = 1\nb = \n", 2, "not valid TOML"),
    ("toml", "a = 1\na = 2\n", 2, "not valid TOML"),
    ("yaml", "a: 1\nb: [1\n", 3, "not valid YAML"),
    ("yaml", "a: 1\n\na: 2\n", 3, "duplicate key `a`"),
    ("yaml", "a: !!python/object:os.system x\n", 1, "is not allowed"),
    ("yaml", "a: 1\n---\nb: 1\n", 3, "expected one document"),
    ("yaml", "a: 1\n? [b, c]\n: 1\n", 2, "expected a string as the key"),
    ("yaml", "- 1\n", 1, "expected a table of settings"),
    ("json", '{"a": 1,\n"b" 2}', 2, "not valid JSON"),
    ("json", '{"a": 1, "a": 2}', 0, "duplicate key `a`"),
    ("json", '{"a": NaN}', 0, "NaN is not a JSON value"),
    ("json", "[1]", 1, "expected a table of settings"),
    ("toml", f"a = {'1' * 5000}", 0, "an integer has too many digits"),
    ("json", f'{{"a": {"1" * 5000}}}', 0, "an integer has too many digits"),
]


@pytest.mark.parametrize(("format_", "text", "line", "message"), BAD)
def test_syntax_error_reports_its_line(format_: str, text: str, line: int, message: str) -> None:
    with pytest.raises(ConfigSyntaxError) as caught:
        parse(text, format_)
    assert message in caught.value.message
    assert caught.value.line == line


def test_alias_expansion_is_bounded() -> None:
    text = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n"
    text += "".join(f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]\n" for n in range(1, 9))
    with pytest.raises(ConfigSyntaxError, match="too many values"):
        parse(text, "yaml")
    assert MAX_NODES < 10**9


def test_recursive_alias_is_rejected() -> None:
    with pytest.raises(ConfigSyntaxError, match="too many values, or nested too deeply"):
        parse("a: &a [*a]\n", "yaml")


@pytest.mark.parametrize("text", ["", "---\n", "# nothing yet\n", "~\n"])
def test_a_yaml_file_without_settings_is_empty(text: str) -> None:
    assert parse(text, "yaml").tree == {}


@pytest.mark.parametrize("levels", [40, 400, 900])
def test_nesting_limit_is_stricter_than_the_parsers(levels: int) -> None:
    dotted, braces = ".".join("a" * levels) + " = 1", '{"a":' * levels + "1" + "}" * levels
    for format_, text in (("toml", dotted), ("json", braces), ("yaml", braces)):
        with pytest.raises(ConfigSyntaxError, match="nested too deeply"):
            parse(text, format_)


@pytest.mark.slow
def test_deep_nesting_is_rejected_in_every_format() -> None:
    for format_, text in (
        ("json", '{"a":' + "[" * 100_000 + "]" * 100_000 + "}"),
        ("yaml", "a: " + "[" * 3000 + "]" * 3000),
        ("toml", "a = " + "[" * 3000 + "]" * 3000),
    ):
        with pytest.raises(ConfigSyntaxError):
            parse(text, format_)


NAMES = st.text(st.characters(codec="utf-8", exclude_categories=["Cs"]), min_size=1, max_size=6)
TREES: st.SearchStrategy[dict[str, Any]] = st.dictionaries(
    NAMES,
    st.recursive(
        st.booleans() | st.integers(-(2**53), 2**53) | NAMES,
        lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=3),
        max_leaves=8,
    ),
    max_size=5,
)


def paths(tree: Any, path: tuple[str, ...] = ()) -> set[tuple[str, ...]]:
    if isinstance(tree, dict):
        return {
            nested_path for name, value in tree.items() for nested_path in {(*path, name), *paths(value, (*path, name))}
        }
    if isinstance(tree, list):
        return {nested_path for index, value in enumerate(tree) for nested_path in paths(value, (*path, str(index)))}
    return set()


@sampled(100, TREES, st.sampled_from([None, 1]))
def test_every_key_of_any_json_has_a_line(tree: dict[str, Any], indent: int | None) -> None:
    text = json.dumps(tree, indent=indent)
    parsed = parse(text, "json")
    assert parsed.tree == tree
    assert set(parsed.lines) == paths(tree)
    rows = text.split("\n")
    for path, line in parsed.lines.items():
        assert json.dumps(path[-1]) in rows[line - 1]


WORDS = st.text("abc", min_size=1, max_size=3)
TABLES = st.dictionaries(WORDS, st.dictionaries(WORDS, st.integers() | st.lists(st.integers(), max_size=3)), max_size=4)


@sampled(100, TABLES)
def test_every_key_of_any_toml_has_its_line(tables: dict[str, dict[str, Any]]) -> None:
    rows = []
    for name, table in tables.items():
        rows += ["# [no.table]", f"[{name}]"]
        rows += [f"{key} = {value}".replace(",", ",\n ") for key, value in table.items()]
    text = "\n".join(rows)
    parsed = parse(text, "toml")
    assert parsed.tree == tomli.loads(text) == tables
    lines = text.split("\n")
    for path, line in parsed.lines.items():
        assert lines[line - 1].startswith((f"{path[-1]} =", f"[{path[-1]}]"))
