"""TOML and Python flows that call each other."""

from __future__ import annotations

from pathlib import Path

import pytest

from graft.errors import InvalidFlow
from graft.plan import plan_hash
from graft.plan.flow_paths import without_flow_paths
from graft.usercode.signatures import signature
from graft_dsl import Compiled, Diagnostic, compile_file
from tests.support.python_flows import build_named, compile_python, exported, forget

PACK = """
[params.order]
type = "string"

[params.name]
type = "string"
default = "any"

[nodes.pack]
run = 'pack "$ORDER"'
env = { ORDER = "${ params.order }" }

[outputs]
box = "${ pack.out }"
"""
PACK_IN_PYTHON = """
from graft import flow, shell

@flow
def pack(order: str, name: str = "any"):
    return {"box": shell("pack", 'pack "$ORDER"', env={"ORDER": order})}
"""
SHIP = """
name = "ship"

[params.orders]
type = "list[string]"

[nodes.one]
flow = "%s"
with = { order = "first", name = "gift" }

[nodes.pack]
needs    = ["one"]
for_each = "${ params.orders }"
flow     = "%s"
with     = { order = "${ item }" }

[outputs]
boxes = "${ [each.box for each in pack.out] }"
"""
SHIP_IN_PYTHON = """
from graft import expression, flow
%s

@flow
def ship(orders: list[str]):
    one = pack("first", name="gift", name_="one")
    boxes = pack.map(orders).after(one)
    return {"boxes": expression("[each.box for each in boxes]", boxes=boxes)}
"""


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    forget("ship", "pack", "first", "second")
    return tmp_path


def compiled(text: str) -> Compiled:
    Path("flow.toml").write_text(text)
    return compile_file(Path("flow.toml"), python=signature, flows=build_named)


def problem(text: str) -> Diagnostic:
    """Return the only diagnostic of a flow file."""
    with pytest.raises(InvalidFlow) as caught:
        compiled(text)
    (diagnostic,) = (diagnostic for diagnostic in caught.value.diagnostics if isinstance(diagnostic, Diagnostic))
    return diagnostic


def test_plan_is_independent_of_caller_and_callee_language() -> None:
    Path("parts").mkdir()
    Path("parts/pack.toml").write_text(PACK)
    Path("parts/pack.py").write_text(PACK_IN_PYTHON)
    plans = [compiled(SHIP % (name, name)).plan for name in ("parts/pack.toml", "parts/pack.py", "parts/pack.py:pack")]
    Path("ship.py").write_text(SHIP_IN_PYTHON % 'pack = flow("parts/pack.toml")')
    plans.append(compile_python("ship.py").plan)
    assert len({plan_hash(without_flow_paths(plan)) for plan in plans}) == 1


def test_export_does_not_collide_with_a_called_toml_file() -> None:
    Path("pack.toml").write_text(PACK)
    more = "\n@flow\ndef pack():\n    return packed('all')\n\n@flow\ndef both():\n    pack()\n"
    Path("first.py").write_text("from graft import flow\n\npacked = flow('pack.toml')\n" + more)
    texts = exported("first.py:both")
    assert list(texts) == ["both.toml", "pack-2.toml"]
    for name, text in texts.items():
        Path(name).write_text(text)
    in_toml = without_flow_paths(compile_file(Path("both.toml")).plan)
    assert plan_hash(in_toml) == plan_hash(compile_python("first.py:both").plan)


def test_missing_file_is_reported_once_per_call_site() -> None:
    Path("ship.py").write_text(SHIP_IN_PYTHON % 'pack = flow("pack.toml")')
    with pytest.raises(InvalidFlow) as caught:
        compile_python("ship.py")
    diagnostics = [diagnostic for diagnostic in caught.value.diagnostics if isinstance(diagnostic, Diagnostic)]
    assert [(diagnostic.code, diagnostic.file, diagnostic.line) for diagnostic in diagnostics] == [
        ("GR401", "ship.py", 7),
        ("GR401", "ship.py", 8),
    ]


def test_errors_are_located_in_the_right_file() -> None:
    Path("pack.py").write_text(PACK_IN_PYTHON.replace("env=", "envs="))
    diagnostic = problem(SHIP % ("pack.py", "pack.py"))
    assert (diagnostic.code, diagnostic.file, diagnostic.line) == ("GR010", "pack.py", 6)
    Path("pack.py").write_text(PACK_IN_PYTHON)
    forget("pack")
    diagnostic = problem('[nodes.a]\nflow = "pack.py"\nwith = { order = 3 }')
    assert (diagnostic.code, diagnostic.file, diagnostic.line) == ("GR303", "flow.toml", 3)
    forget("pack")
    assert problem('[nodes.a]\nflow = "pack.py:pick"').suggestion == "did you mean `pack`?"


def test_cycle_across_languages_is_detected() -> None:
    Path("first.py").write_text("from graft import flow\n\n@flow\ndef first():\n    flow('flow.toml')()\n")
    diagnostic = problem('[nodes.a]\nflow = "first.py"')
    assert diagnostic.code == "GR402"
    assert "flow.toml -> first.py -> flow.toml" in diagnostic.message


def test_python_sub_flow_without_a_builder_suggests_export() -> None:
    Path("flow.toml").write_text('[nodes.a]\nflow = "first.py:first"')
    with pytest.raises(InvalidFlow, match="convert it to TOML with `graft export`"):
        compile_file(Path("flow.toml"))
