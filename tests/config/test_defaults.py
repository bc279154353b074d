"""Parameters and fields that are named after a setting must share its default."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from graft.config.binding import UNIT, strip_unit
from graft.config.loader import LEAVES

ROOT = Path(__file__).parents[2]
OTHERS = ("graft/config/", "graft/sim/", "graft/transport/proto/")  # the simulator sets its own timings
SETTINGS = {strip_unit(leaf.path[-1]): leaf for leaf in LEAVES.values()}
MS = 1000


def defaults(module: ast.Module) -> Iterator[tuple[str, ast.expr]]:
    """Yield the name and default of every parameter and class field."""
    for node in ast.walk(module):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            given = [*node.args.posonlyargs, *node.args.args]
            yield from zip([argument.arg for argument in given[::-1]], node.args.defaults[::-1], strict=False)
            pairs = zip(node.args.kwonlyargs, node.args.kw_defaults, strict=True)
            yield from ((argument.arg, default) for argument, default in pairs if default is not None)
        elif isinstance(node, ast.ClassDef):
            for line in node.body:
                if isinstance(line, ast.AnnAssign) and isinstance(line.target, ast.Name) and line.value is not None:
                    yield line.target.id, line.value


def disagreements(text: str, names: dict[str, Any]) -> list[str]:
    """Return the defaults in the module source `text` that differ from the settings of the same name.

    `names` holds the module's globals. Only names with a unit suffix are checked, since `kind` or `total` is ambiguous.
    """
    matches = []
    for name, expression in defaults(ast.parse(text)):
        leaf = SETTINGS.get(strip_unit(name))
        if leaf is None or not UNIT.search(name):
            continue
        default = eval(ast.unparse(expression), names)
        expected = leaf.default * (MS if name.endswith("_ms") else 1)
        if isinstance(default, int | float) and default != expected:
            matches.append(f"{name} = {default}, but `{leaf.key}` is {expected}")
    return matches


@pytest.mark.slow
def test_code_defaults_match_settings() -> None:
    defaults_by_name = {}
    for path in sorted((ROOT / "graft").rglob("*.py")):
        name = path.relative_to(ROOT).as_posix()
        if not name.startswith(OTHERS) and path.name != "__main__.py":
            module = import_module(name.removesuffix(".py").removesuffix("/__init__").replace("/", "."))
            if wrong := disagreements(path.read_text(), vars(module)):
                defaults_by_name[name] = wrong
    assert not defaults_by_name


@pytest.mark.parametrize(
    "text",
    [
        "class Limits:\n    idle_timeout_seconds: float = 600.0\n",
        "def open_store(*, quota_bytes=LARGE): ...\n",
        "class Worker:\n    def __init__(self, a, stop_grace_ms=5): ...\n",
    ],
)
def test_conflicting_default_is_detected(text: str) -> None:
    assert len(disagreements(text, {"LARGE": 1 << 40})) == 1


def test_names_are_unique_without_their_units() -> None:
    """A `timeout` in two sections would be ambiguous when matched by name."""
    sized = [strip_unit(leaf.path[-1]) for leaf in LEAVES.values() if leaf.type.__name__ in ("Seconds", "Size")]
    assert len(sized) == len(set(sized))
