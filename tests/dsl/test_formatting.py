"""`graft fmt` is idempotent and changes only the layout."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import pytest
import tomli
from hypothesis import example

from graft.errors import InvalidFlow
from graft.plan import encode
from graft.plan.flow_paths import without_flow_paths
from graft_dsl import compile_file, compile_text, format_text
from graft_dsl.toml.syntax import scan
from tests.support.flow_documents import documents, flows
from tests.support.matrices import sampled
from tests.support.python_flows import forget, signatures_of

GOLDEN = Path(__file__).parent / "golden"
VALID = sorted(path.parent for path in GOLDEN.glob("*/plan.json"))
EXAMPLES = sorted(path for path in Path(__file__).parents[2].glob("examples/*/*.toml") if path.name != "pyproject.toml")


def comments(text: str) -> list[str]:
    """Return the comments of a document in order."""
    tokens: list[str] = []
    stack = list(reversed(list(scan(text))))
    while stack:
        item = stack.pop()
        if hasattr(item, "text") and hasattr(item, "own_line"):
            tokens.append(item.text)
        value = getattr(item, "value", None)
        stack += reversed(getattr(item, "items", []) or ([value] if value is not None else []))
    return tokens


def readable(text: str) -> bool:
    try:
        tomli.loads(text)
    except tomli.TOMLDecodeError, RecursionError:
        return False
    return True


@pytest.mark.slow
@sampled(100, documents())
@example("a = [ # first\n 1, # one\n\n # own\n 2\n] # end\n")
@example("\ufeffa=1\r\nb = '''\r\nx'''\r\n")
@example("a = {\n b = 1, # c\n c = [{}, [\n]],\n}\n")
@example("#!only\n\n\n#:schema x\n")
def test_formatting_changes_only_the_layout(text: str) -> None:
    if not readable(text):
        return
    once = format_text(text)
    assert format_text(once) == once
    assert repr(tomli.loads(once)) == repr(tomli.loads(text.removeprefix("\ufeff")))
    assert comments(once) == comments(text.removeprefix("\ufeff").replace("\r\n", "\n"))
    assert all(line == line.rstrip() for line in once.split("\n") if '"""' not in once and "'''" not in once)
    assert "\n\n\n" not in once or '"""' in once or "'''" in once


@sampled(100, flows())
def test_formatting_preserves_the_plan(text: str) -> None:
    try:
        plan = compile_text(text).plan
    except InvalidFlow:
        return
    assert encode(compile_text(format_text(text)).plan) == encode(plan)


@pytest.mark.parametrize("directory", VALID, ids=lambda path: path.name)
def test_golden_files_keep_their_plan(directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(directory)
    forget("flow", "shop", "steps")
    before = compile_file(Path("flow.toml"), python=signatures_of(directory)).plan
    shutil.copytree(directory, tmp_path, dirs_exist_ok=True)
    for path in directory.rglob("*.toml"):
        target = tmp_path / path.relative_to(directory)
        target.write_text(format_text(path.read_text()))
    after = compile_file(tmp_path / "flow.toml", python=signatures_of(directory)).plan
    assert encode(without_flow_paths(after)) == encode(without_flow_paths(before))


@pytest.mark.parametrize("path", EXAMPLES, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_the_examples_are_formatted(path: Path) -> None:
    text = path.read_text()
    assert format_text(text) == text.replace("\n\n\n", "\n\n")


def test_layout() -> None:
    before = (
        "a   =1 # one\nbbbb=[1,2 , {x=1}] #two\n\n\n\nc = [ # first\n 1, # in\n # own\n [2,3\n ],\n]\n"
        '  [ t . "u v" ]   # head\nk = """\n  multi\n""" # after\nlonger = {}\n'
    )
    assert format_text(before) == (
        "a    = 1                  # one\n"
        "bbbb = [1, 2, { x = 1 }]  #two\n"
        "\n"
        "c = [\n  # first\n  1,  # in\n  # own\n  [\n    2,\n    3,\n  ],\n]\n"
        '[t."u v"]  # head\n'
        'k = """\n  multi\n"""  # after\n'
        "longer = {}\n"
    )


def test_invalid_toml_is_rejected_with_its_location() -> None:
    with pytest.raises(InvalidFlow, match=r"GR001.*\n.*x\.toml:2:5"):
        format_text("a = 1\nb = \n", filename="x.toml")


def test_deep_nesting_is_formatted_or_rejected() -> None:
    depth = 300
    text = "a = " + "[" * depth + "]" * depth + "\n"
    assert format_text(text) == text
    with pytest.raises(InvalidFlow, match="GR007"):
        format_text("a = " + "[" * 5000)
    assert sys.getrecursionlimit() >= 1000
