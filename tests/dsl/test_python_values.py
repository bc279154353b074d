"""Python values in flows are either preserved or rejected with a source line."""

from __future__ import annotations

from pathlib import Path

import pytest

from graft.errors import InvalidFlow
from graft.testing import play
from tests.support.python_flows import compile_python

HEAD = """\
import enum
from dataclasses import dataclass
from datetime import date, timedelta
from pathlib import Path
from typing import Annotated, Optional
from graft import Param, flow, shell, template, value

class Color(enum.Enum):
    RED = "red"

class Word(str, enum.Enum):
    YES = "yes"

class Level(enum.IntEnum):
    HIGH = 2

@dataclass
class Box:
    grams: int
    note: Optional[str] = None

@flow
"""


def written(directory: Path, params: str, body: str) -> str:
    path = directory / f"{directory.name}.py"
    path.write_text(f"{HEAD}def given({params}):\n    {body}\n")
    return str(path)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("params", "given", "expected"),
    [
        ("x: Color = Color.RED", "x == Color.RED", True),
        ("x: Word = Word.YES", "x != Word.YES", False),
        ("x: int = 1", "x + Level.HIGH", 3),
        ("x: date = date(2026, 3, 1)", "x > date(2026, 1, 1)", True),
        ("x: timedelta = timedelta(minutes=2)", "x > timedelta(minutes=1)", True),
        ("x: str = 'a'", "template('{}/{}', Path('out'), x)", "out/a"),
        ("x: Box = Box(1, 'a')", "x == Box(1, 'a')", True),
        ("x: int = 3", "template('costs ${}', x)", "costs $3"),
        ("x: float = 3.0", "template('$${:.2f}$', x)", "$$3.00$"),
        ("x: int = 3", "template('{}{}{}{}', '$', '', '{x}', x)", "${x}3"),
        ("x: int = 3", "template('{}{}', '', x)", "3"),
        ("x: int = 3", "template('{}{}', '', '')", ""),
        ("x: Box = Box(1)", "x", {"grams": 1, "note": None}),
        ("x: list[Optional[int]] = [1, None]", "x", [1, None]),
        ("x: str = '${HOME}/bin'", "x", "${HOME}/bin"),
        ("x: str = '${ null }'", "x", "${ null }"),
    ],
)
def test_value_is_preserved(tmp_path: Path, params: str, given: str, expected: object) -> None:
    assert play(written(tmp_path, params, f"return value({given})")).outputs == {"result": expected}


@pytest.mark.parametrize(
    ("body", "code", "message"),
    [
        ("shell(f'echo {n!r}')", "GR602", "template("),
        ("value(f'{n=}')", "GR602", "template("),
        ("value(n == str([n]))", "GR602", "template("),
        ("value(abs(n))", "GR602", "fn.abs("),
        ("value(1).when(n in [1, 2])", "GR602", "expression('x in y'"),
        ("value(','.join([value(1).field]))", "GR601", "move this code into a `@task`"),
        ("value(sum(n for _ in range(300)))", "GR007", "fn.sum("),
        ("value(1).when(n > 5).when(n > 1)", "GR604", "(a) & (b)"),
        ("shell('a').undo({'run': 'b'}).undo({'run': 'c'})", "GR604", "one function"),
        ("shell('a').repeat(n > 1, max=2).repeat(n > 2, max=2)", "GR604", "`scope`"),
    ],
)
def test_unsupported_value_is_rejected_with_a_hint(tmp_path: Path, body: str, code: str, message: str) -> None:
    with pytest.raises(InvalidFlow) as caught:
        compile_python(written(tmp_path, "n: int", body))
    rendered = str(caught.value)
    assert f"error[{code}]" in rendered
    assert f".py:{HEAD.count(chr(10)) + 2}:" in rendered
    assert message in rendered
    assert "_FieldOfStep" not in rendered


def test_catch_accepts_a_tuple(tmp_path: Path) -> None:
    path = written(tmp_path, "", "shell('a').catch(('exit.1', 'exit.2'), to=value(1))")
    assert play(path, mock={"shell": {"errors": ["exit.2"]}}).steps["value"] == "succeeded"


def test_unresolved_annotation_does_not_affect_other_params(tmp_path: Path) -> None:
    path = written(tmp_path, "n: 'int', price: 'Decimal'", "value(n)")
    assert [param.type for param in compile_python(path).plan.root.params] == ["int", "any"]


@pytest.mark.parametrize("hint", ["Annotated[int, Param(min=1)] | None", "Optional[Annotated[int, Param(min=1)]]"])
def test_an_optional_param_has_limits(tmp_path: Path, hint: str) -> None:
    (param,) = compile_python(written(tmp_path, f"n: {hint} = None", "value(n)")).plan.root.params
    assert (param.type, param.min) == (("optional", "int"), 1)
