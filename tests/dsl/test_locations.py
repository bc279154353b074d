"""Source locations: the scanner checked against tomli, and offsets within strings."""

from __future__ import annotations

from typing import Any

import pytest
import tomli
from hypothesis import example

from graft.utilities.toml_parser import READS_TOML_1_1
from graft_dsl.toml.locations import Offset, TomlSource
from graft_dsl.toml.path_index import PathIndex
from graft_dsl.toml.syntax import string_offsets
from tests.support.flow_documents import documents
from tests.support.matrices import sampled


def paths(value: Any, path: tuple[Any, ...] = ()) -> set[tuple[Any, ...]]:
    locations = {path} if path else set()
    items = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for key, child in items:
        locations |= paths(child, (*path, key))
    return locations


@sampled(100, documents())
@example('a.b = [{ c = [1, { "d e" = 2 }] }]\n[[x]]\ny = 1\n[[x]]\n[x.z]\nw = {}\n')
def test_index_contains_exactly_the_document_paths(text: str) -> None:
    try:
        document = tomli.loads(text)
    except tomli.TOMLDecodeError:
        return
    index = PathIndex()
    index.read(text.replace("\r\n", "\n"))
    assert set(index.values) == paths(document)
    assert not index.duplicates


@sampled(100, documents())
def test_scalar_span_contains_its_source(text: str) -> None:
    try:
        document = tomli.loads(text)
    except tomli.TOMLDecodeError:
        return
    index = PathIndex()
    index.read(text)
    for path in paths(document):
        value: Any = document
        for part in path:
            value = value[part]
        if not isinstance(value, (dict, list)):
            start, end = index.values[path]
            assert repr(tomli.loads(f"x = {text[start:end]}")["x"]) == repr(value)


@pytest.mark.parametrize(
    ("raw", "value"),
    [
        ('"plain"', "plain"),
        ("'lit\\n'", "lit\\n"),
        ('"a\\tb\\u00e9c\\U0001F600d"', "a\tbéc\U0001f600d"),
        pytest.param('"d\\x41e"', "dAe", marks=pytest.mark.skipif(not READS_TOML_1_1, reason="needs TOML 1.1")),
        ('"""\n  two\nlines"""', "  two\nlines"),
        ('"""join \\\n   ed"""', "join ed"),
        ("'''\nx''y'''", "x''y"),
        ('""', ""),
    ],
)
def test_string_characters_map_to_source_offsets(raw: str, value: str) -> None:
    offsets = string_offsets(raw)
    assert tomli.loads(f"x = {raw}")["x"] == value
    assert len(offsets) == len(value) + 1
    for number, char in enumerate(value):
        if raw[offsets[number]] != "\\":
            assert raw[offsets[number]] == char
    assert offsets == sorted(offsets)


def test_columns_count_characters_and_lines_end_at_line_breaks() -> None:
    source = TomlSource("f.toml", 'a = "x"\n"ö".b = """\nüü ${ y }\nz"""\n')
    location = source.locate(("ö", "b"), "value", (6, 7))
    assert (location.line, location.column, location.end_column, location.source_line) == (3, 7, 8, "üü ${ y }")
    location = source.locate(("ö", "b"), "value", None)
    assert (location.line, location.column, location.end_column) == (2, 9, 12)
    location = source.locate(("ö", "b"), "key", None)
    assert (location.line, location.column, location.end_column) == (2, 5, 6)


def test_missing_path_falls_back_to_its_parent() -> None:
    source = TomlSource("f.toml", "[a]\nb = 1\n")
    assert source.locate(("a", "c", "d"), "value", None).column == 2
    assert source.locate((), "value", None).line == 1
    assert source.locate(Offset(99, 100), "value", None).line == 3


def test_table_header_is_preferred_over_an_earlier_mention() -> None:
    source = TomlSource("f.toml", "[a.b]\nx = 1\n[a]\ny = 2\n")
    assert source.locate(("a",), "key", None).line == 3
