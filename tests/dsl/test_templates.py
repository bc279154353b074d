"""The `graft new` templates compile, type-check and are formatted."""

from __future__ import annotations

from pathlib import Path

import pytest

from graft.usercode.signatures import signature
from graft_dsl import TEMPLATES, compile_file, format_text
from tests.support.python_flows import compile_python


@pytest.mark.parametrize("name", TEMPLATES)
def test_a_template_compiles_and_is_formatted(name: str, tmp_path: Path) -> None:
    files = TEMPLATES[name].files("my flow")
    for path, text in files.items():
        (tmp_path / path).parent.mkdir(exist_ok=True)
        (tmp_path / path).write_text(text)
    main = tmp_path / TEMPLATES[name].main
    compiled = compile_python(str(main)) if main.suffix == ".py" else compile_file(main, python=signature)
    assert compiled.plan.name == ("order" if name == "app" else "my-flow")
    assert compiled.warnings == ()
    for path, text in files.items():
        assert not path.endswith(".toml") or format_text(text) == text
    assert TEMPLATES[name].about


def test_template_contains_only_flow_files() -> None:
    assert set(TEMPLATES["etl"].files("x")) == {
        "flow.toml",
        "flow.flowtest.toml",
        "graft.schema.json",
        "pipeline.py",
        "sales.csv",
    }
