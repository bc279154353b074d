"""Golden diagnostics for Python flows.

`golden_python/NAME.txt` holds the expected output for the flows in `NAME.py`. Regenerate with `--rewrite-golden`.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from graft.errors import InvalidFlow
from graft_dsl import render
from tests.support.python_flows import compile_python

GOLDEN = Path(__file__).parent / "golden_python"
FLOW = re.compile(r"^@flow.*\n(?:async )?def (\w+)", re.MULTILINE)


def render_warnings(target: str) -> str:
    try:
        compiled = compile_python(target)
    except InvalidFlow as error:
        return error.message
    return render(compiled.warnings)


@pytest.mark.parametrize("name", ["classes", "early", "habits", "moments", "raises", "waits", "wrong"])
def test_golden(name: str, rewrite: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(GOLDEN)
    flows = FLOW.findall(Path(f"{name}.py").read_text())
    actual = "\n\n".join(f"== {flow}\n\n{render_warnings(f'{name}.py:{flow}')}" for flow in flows) + "\n"
    path = Path(f"{name}.txt")
    if rewrite:
        path.write_text(actual)
    assert path.read_text() == actual
