"""The house rules: the tree keeps them but for a list of exceptions, and each is seen to find a planted breach."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

from tests.house.rules import EXCEPTIONS, ROOT, RULES, Tree

ALLOWED = tomllib.loads(EXCEPTIONS.read_text())

PLANTED = {
    "circles": {
        "a/one.py": "from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    import {top}.a.two\n",
        "a/two.py": "def f():\n    import {top}.a.one\n",
        "a/three.py": "import {top}.a.one\n",
    },
    "constructors": {
        "one.py": "class Many:\n    def __init__(self, a, b, c, d, e, f, g, h, i): ...\n"
        "class Eight:\n    def __init__(self, a, b, c, d, *, e, f, g, h): ...\n",
        "two.py": "@define\nclass Acts:\n"
        + "".join(f"    f{n}: int\n" for n in range(9))
        + "    def grow(self):\n        self.f1 += 1\n",
        "three.py": "@frozen\nclass Record:\n" + "".join(f"    f{n}: int\n" for n in range(20)),
    },
    "class_names": {"one.py": "class Twice: ...\nclass _Own: ...\n", "two.py": "class Twice: ...\nclass _Own: ...\n"},
    "long_files": {"one.py": "x = 1\n" * 700, "two.py": "x = 1\n" * 699},
    "long_functions": {
        "one.py": "class C:\n    def long(self):\n" + "        x = 1\n" * 69,
        "two.py": "def short():\n" + "    x = 1\n" * 68,
    },
    "sleeps": {
        "one.py": "async def test(): await trio.sleep(1)\n",
        "two.py": "async def test(autojump_clock): await trio.sleep(1)\n",
        "three.py": "async def test(): await trio.sleep_forever()\n",
    },
    "forgotten_fs": {
        "one.py": "def f(a, b): return f'{a} and ' '{b}'\n",
        "two.py": "def f(a): return f'{a} and ' f'{a}', '{a}'.format(a=a)\n",
    },
    "address_sets": {
        "one.py": "class Plain: ...\n@define(eq=False)\nclass Lone: ...\na: set[Plain]\nb = set[tuple[Lone, int]]()\n",
        "two.py": "@frozen\nclass Value: ...\nc: set[Value]\nd: dict[Plain, None]\n",
    },
    "outside_words": {"one.py": "# as ARCHITECTURE says\n", "two.py": "# see DESIGN.md\n", "three.py": "# README.md\n"},
}
FOUND = {
    "circles": ["{top}.a"],
    "constructors": ["Acts", "Many"],
    "class_names": ["Twice"],
    "long_files": ["{top}/one.py"],
    "long_functions": ["one.py:C.long"],
    "sleeps": ["{top}/one.py"],
    "forgotten_fs": ["one.py:{b}"],
    "address_sets": ["one.py:Lone", "one.py:Plain"],
    "outside_words": ["{top}/one.py", "{top}/two.py"],
}


@pytest.fixture(scope="module")
def tree() -> Tree:
    return Tree(ROOT)


@pytest.mark.parametrize("name", RULES)
def test_the_tree_keeps_the_rule(tree: Tree, name: str) -> None:
    breaches = RULES[name].breaches(tree)
    new = {key: where for key, where in breaches.items() if key not in ALLOWED[name]}
    assert not new, f"{RULES[name].text}, but: {new}"
    mended = set(ALLOWED[name]) - breaches.keys()
    assert not mended, f"no longer broken: take them out of {EXCEPTIONS.name} with `python -m tests.house`: {mended}"


@pytest.mark.parametrize("name", RULES)
def test_a_planted_breach_is_found(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    top = "tests" if name == "sleeps" else f"planted_{name}"  # a name of its own: one process imports it once
    for file, text in PLANTED[name].items():
        path = tmp_path / top / file
        path.parent.mkdir(parents=True, exist_ok=True)
        (path.parent / "__init__.py").touch()
        path.write_text(text.replace("{top}", top))
    (tmp_path / top / "__init__.py").touch()
    (tmp_path / "README.md").touch()
    monkeypatch.syspath_prepend(tmp_path)
    breaches = RULES[name].breaches(Tree(tmp_path, packages=(top,), code=(top,)))
    assert sorted(breaches) == [key.replace("{top}", top) for key in FOUND[name]]


def test_every_rule_has_its_exceptions_and_a_planted_breach() -> None:
    assert set(RULES) == set(ALLOWED) == set(PLANTED) == set(FOUND)
