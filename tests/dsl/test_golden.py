"""The expected plan or diagnostics of each `golden/<name>/flow.toml`.

Some flows also have a Python version; see `test_both_forms.py`. Regenerate with `pytest tests/dsl --rewrite-golden` and
review the diff.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from graft.errors import InvalidFlow
from graft.plan import decode, encode, plan_hash
from graft.plan.flow_paths import without_flow_paths
from graft_dsl import compile_file
from tests.support.python_flows import forget, signatures_of

GOLDEN = Path(__file__).parent / "golden"
BLANK: tuple[Any, ...] = (None, "", [], ["dict"])
DEFAULTS = (("join", "none_failed"), ("on_failure", "fail"), ("secret", False), ("tolerate_percent", False))
NAMES = sorted(path.parent.name for path in GOLDEN.glob("*/flow.toml"))


def pretty(value: Any, indent: int = 0, width: int = 110) -> str:
    """Format JSON, keeping short values on one line so that expressions stay readable."""
    flat = json.dumps(value, ensure_ascii=False)
    if len(flat) + indent <= width or not isinstance(value, (list, dict)) or not value:
        return flat
    pad = " " * (indent + 2)
    if isinstance(value, dict):
        rows = [f"{pad}{json.dumps(key)}: {pretty(child, indent + 2, width)}" for key, child in value.items()]
        return "{\n" + ",\n".join(rows) + "\n" + " " * indent + "}"
    return "[\n" + ",\n".join(pad + pretty(element, indent + 2, width) for element in value) + "\n" + " " * indent + "]"


def without_blanks(document: Any) -> Any:
    """Drop empty and default fields for readability."""
    if isinstance(document, list) and any(isinstance(item, dict) for item in document):
        return [without_blanks(item) for item in document]
    if isinstance(document, dict):
        retained = {key: without_blanks(value) for key, value in document.items()}
        return {key: value for key, value in retained.items() if value not in BLANK and (key, value) not in DEFAULTS}
    return document


@pytest.mark.parametrize("name", NAMES)
def test_golden(name: str, rewrite: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(GOLDEN / name)
    files = {"plan.json": "", "diagnostics.txt": ""}
    forget("flow", "shop", "steps")
    try:
        compiled = compile_file(Path("flow.toml"), python=signatures_of(Path()))
    except InvalidFlow as error:
        files["diagnostics.txt"] = f"{error.message}\n"
    else:
        assert plan_hash(decode(encode(compiled.plan))) == plan_hash(compiled.plan)
        document = without_blanks(json.loads(encode(compiled.plan))["plan"])
        files["plan.json"] = pretty({"hash": plan_hash(without_flow_paths(compiled.plan)), **document}) + "\n"
        assert compiled.warnings == ()
    assert bool(files["diagnostics.txt"]) == name.startswith("bad_"), files["diagnostics.txt"]
    for file, content in files.items():
        path = Path(file)
        if rewrite:
            path.write_text(content) if content else path.unlink(missing_ok=True)
        assert (path.read_text() if path.exists() else "") == content


def test_golden_files_are_discovered() -> None:
    assert len(NAMES) >= 40
