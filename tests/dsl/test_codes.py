"""The failing and corrected examples that document each diagnostic code."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from graft.errors import InvalidFlow
from graft_dsl.codes import CODES, explain
from graft_dsl.codes.code import Code
from graft_dsl.compiler import compile_file
from graft_dsl.diagnostics import Diagnostic
from tests.support.python_flows import compile_python
from tests.support.signatures import fake_signatures

SHOWN = [code for code in CODES.values() if code.bad is not None]


def diagnostics(code: Code, text: str, where: Path) -> tuple[Diagnostic, ...]:
    flow = where / ("flow.py" if code.language == "python" else "flow.toml")
    flow.write_text(text, encoding=code.encoding)
    for name, content in code.files.items():
        (where / name).write_text(content)
    try:
        if code.language == "python":
            return compile_python(str(flow)).warnings
        return compile_file(flow, python=fake_signatures).warnings
    except InvalidFlow as error:
        return tuple(diagnostic for diagnostic in error.diagnostics if isinstance(diagnostic, Diagnostic))


@pytest.mark.parametrize("code", SHOWN, ids=lambda code: code.code)
def test_bad_example_produces_only_its_code(code: Code, tmp_path: Path) -> None:
    reported = diagnostics(code, code.bad or "", tmp_path)
    assert {diagnostic.code for diagnostic in reported} == {code.code}


@pytest.mark.parametrize("code", SHOWN, ids=lambda code: code.code)
def test_good_example_compiles_without_warnings(code: Code, tmp_path: Path) -> None:
    assert diagnostics(code, code.good or "", tmp_path) == ()


def test_every_code_in_the_source_is_documented() -> None:
    import graft_dsl

    sources = Path(graft_dsl.__file__).parent.rglob("*.py")
    named = {code for source in sources for code in re.findall(r'"(GR\d{3})"', source.read_text())}
    assert named == set(CODES)


def test_explain_shows_both_files() -> None:
    text = explain("gr015")
    assert "timeout = 30" in text
    assert "timeout = '30s'" in text
    with pytest.raises(KeyError):
        explain("GR999")


def test_only_exempt_codes_lack_an_example() -> None:
    exempt = {"GR003", "GR005", "GR008", "GR403"}
    assert {code.code for code in CODES.values() if code.bad is None} == exempt
