"""The repository passes its lint rules, and each rule finds a planted violation."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.repository.rules import ROOT, RULES, Tree

PLANTED = {
    "import_cycles": {
        "a/one.py": "from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    import {top}.a.two\n",
        "a/two.py": "def f():\n    import {top}.a.one\n",
        "a/three.py": "import {top}.a.one\n",
    },
    "sleeps": {
        "one.py": "async def test(): await trio.sleep(1)\n",
        "two.py": "async def test(autojump_clock): await trio.sleep(1)\n",
        "three.py": "async def test(): await trio.sleep_forever()\n",
    },
    "missing_f_prefixes": {
        "one.py": "def f(a, b): return f'{a} and ' '{b}'\n",
        "two.py": "def f(a): return f'{a} and ' f'{a}', '{a}'.format(a=a)\n",
    },
    "address_sets": {
        "one.py": "class Plain: ...\n@define(eq=False)\nclass Lone: ...\na: set[Plain]\nb = set[tuple[Lone, int]]()\n",
        "two.py": "@frozen\nclass Value: ...\nc: set[Value]\nd: dict[Plain, None]\n",
    },
    "unnamed_rules": {
        "one.py": "s.meta.rules >= 9\n3 < rules < FAIR_RULES\nold_rules in (7, 8)\n",
        "two.py": "s.meta.rules >= FAIR_RULES\nlen(rules) > 1\n",
    },
    "stray_rules": {
        "engine/replay_rules.py": "FAIR_RULES: Final = 3\n",
        "one.py": "NEW_RULES: Final = 12\n_RULES = rules_for(11)\ns.meta.rules >= NEW_SINCE\n",
        "two.py": "FAIR_RULES <= s.meta.rules < RULES\nA_RULES = ('a',)\nB_RULES = frozenset({'b'})\n",
    },
    "unused_rules": {
        "engine/replay_rules.py": "FAIR_RULES: Final = 3\nIMPORTED_RULES: Final = 4\nCHECKED_RULES: Final = 5\n",
        "one.py": "from {top}.engine.replay_rules import FAIR_RULES, IMPORTED_RULES\nrules < FAIR_RULES\n",
        "sim/two.py": "rules < CHECKED_RULES\n",
    },
    "malformed_rules": {
        "engine/replay_rules.py": (
            "GOOD_RULES: Final = 3\n'It calls `graft.now`.'\n"
            "NAMELESS: Final = 3\n'One.'\n"
            "MOVING_RULES: Final = RULES\n'One.'\n"
            "LONG_RULES: Final = 3\n'One. Two.'\n"
            "SILENT_RULES: Final = 3\n"
        ),
    },
}
VIOLATIONS = {
    "import_cycles": ["{top}.a"],
    "sleeps": ["{top}/one.py"],
    "missing_f_prefixes": ["one.py:{b}"],
    "address_sets": ["one.py:Lone", "one.py:Plain"],
    "unnamed_rules": ["{top}/one.py:1", "{top}/one.py:2", "{top}/one.py:3"],
    "stray_rules": ["{top}/one.py:1", "{top}/one.py:2", "{top}/one.py:3"],
    "unused_rules": ["CHECKED_RULES", "IMPORTED_RULES"],
    "malformed_rules": ["LONG_RULES", "MOVING_RULES", "NAMELESS", "SILENT_RULES"],
}


@pytest.fixture(scope="module")
def tree() -> Iterator[Tree]:
    """The repository. Garbage collection is off, because it would scan the growing syntax trees again and again."""
    gc.disable()
    yield Tree(ROOT)
    gc.enable()


@pytest.mark.parametrize("name", RULES)
def test_repository_passes_rule(tree: Tree, name: str) -> None:
    violations = RULES[name].violations(tree)
    assert not violations, f"{RULES[name].text}, but: {violations}"


@pytest.mark.parametrize("name", RULES)
def test_planted_violation_is_detected(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    top = "tests" if name == "sleeps" else f"planted_{name}"  # unique, because imports are cached
    for file, text in PLANTED[name].items():
        path = tmp_path / top / file
        path.parent.mkdir(parents=True, exist_ok=True)
        (path.parent / "__init__.py").touch()
        path.write_text(text.replace("{top}", top))
    (tmp_path / top / "__init__.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    violations = RULES[name].violations(Tree(tmp_path, packages=(top,), code=(top,)))
    assert sorted(violations) == [key.replace("{top}", top) for key in VIOLATIONS[name]]
