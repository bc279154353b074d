"""The examples, and the flows in the manual, compile without warnings unless they illustrate one."""

import re
import shutil
from contextlib import suppress
from pathlib import Path

import pytest

from graft.errors import InvalidFlow
from graft.use_cases.flows.loading import compile_flow
from graft.usercode.environments.declarations import SWITCH
from graft_dsl import render

pytestmark = pytest.mark.slow  # imports the libraries that the flows use

ROOT = Path(__file__).resolve().parents[2]
BLOCK = re.compile(r"^( *)```(\w+)(?: file=(\S+))?[^\n]*\n(.*?)^\1```", re.MULTILINE | re.DOTALL)
PYTHON_FLOW = re.compile(r"^@(?:graft\.)?flow\b.*?^(?:async )?def (\w+)", re.MULTILINE | re.DOTALL)
TOML_FLOW = re.compile(r"^\[?nodes[.\]]", re.MULTILINE)
PAGES = [page for page in sorted((ROOT / "docs").rglob("*.md")) if " file=" in page.read_text()]
EXAMPLES = [path for path in sorted((ROOT / "examples").iterdir()) if path.is_dir()]


def flows_in(path):
    if path.suffix == ".py":
        return [f"{path}:{name}" for name in PYTHON_FLOW.findall(path.read_text())]
    return [str(path)] if path.suffix == ".toml" and TOML_FLOW.search(path.read_text()) else []


@pytest.fixture(autouse=True)
def own_environment(monkeypatch, tmp_path):
    monkeypatch.setenv("GRAFT_IMPORT_SECONDS", "600")
    monkeypatch.setenv(SWITCH, "off")
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda path: path.name)
@pytest.mark.release
def test_example_has_no_warning(example, tmp_path):
    shutil.copytree(example, tmp_path / "example", ignore=shutil.ignore_patterns("out", ".*"))
    flows = [flow for path in sorted(tmp_path.rglob("*.*")) for flow in flows_in(path)]
    warnings = [warning for flow in flows for warning in compile_flow(flow).warnings]
    assert not warnings, render(warnings)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
@pytest.mark.release
def test_flows_of_a_page_have_only_the_warnings_that_it_shows(page, tmp_path):
    text, flows, warnings = page.read_text(), [], []
    for indent, language, name, source in [*BLOCK.findall(text), ("", "sh", "", "")]:
        if name:
            (path := tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            path.write_text(re.sub(f"(?m)^{indent}", "", source))
            flows += flows_in(path)
        while language == "sh" and flows:  # by now, the page has written the files that they need
            with suppress(InvalidFlow):  # the page's own test shows whether that is intended
                warnings += compile_flow(flows.pop()).warnings
    warnings = [warning for warning in warnings if f"warning[{warning.code}]" not in text]
    assert not warnings, render(warnings)
