"""`graft sim --real` runs every task of every async example, and finds nothing."""

import ast
import json
import shutil
from pathlib import Path

import pytest

from tests.support.programs import find_program
from tests.support.terminals import graft_process

pytestmark = pytest.mark.slow

EXAMPLES = Path(__file__).parents[2] / "examples"


def async_flows(file):
    for node in ast.parse(file.read_bytes()).body:
        if isinstance(node, ast.AsyncFunctionDef):
            decorators = (ast.unparse(getattr(decorator, "func", decorator)) for decorator in node.decorator_list)
            if any(name.rpartition(".")[2] == "flow" for name in decorators):
                yield f"{file.relative_to(EXAMPLES)}:{node.name}"


FLOWS = [flow for file in sorted(EXAMPLES.glob("*/*.py")) for flow in async_flows(file)]


def simulate(flow, directory, *options):
    example, _, target = flow.partition("/")
    shutil.copytree(EXAMPLES / example, directory, dirs_exist_ok=True)
    if '"postgresql"' in (directory / target.partition(":")[0]).read_text():
        find_program("postgres", "postgresql")
    code, out, err = graft_process("sim", target, "--real", "--json", *options, cwd=directory)
    assert code == 0, out + err
    return json.loads(out.splitlines()[-1])["coverage"]


def test_every_async_example_is_simulated():
    flows = [flow for file in EXAMPLES.glob("*/**/*.py") for flow in async_flows(file)]
    simulated = {flow.partition("/")[0] for flow in FLOWS}
    # `test_newsletter.py` simulates that example as a whole app, with its Django settings.
    assert {flow.partition("/")[0] for flow in flows} - simulated == {"newsletter"}
    assert "batching" in simulated


@pytest.mark.release
@pytest.mark.parametrize("flow", FLOWS)
def test_all_tasks_run_and_survive_every_crash(flow, tmp_path, monkeypatch):
    monkeypatch.setenv("PAYMENTS_URL", "http://127.0.0.1:8100")  # The shop's README exports it.
    coverage = simulate(flow, tmp_path)
    assert coverage["tasks"]["real"] == coverage["tasks"]["of"] > 0
    assert all(count["tried"] == count["of"] for count in coverage["task_faults"].values())


@pytest.mark.release
def test_a_digest_is_sent_once_after_a_crash_and_needs_no_idle_param(tmp_path):
    options = ("--seed=0", "--only=send_digest:crash@end", "--members=1")
    coverage = simulate("batching/batching.py:digest", tmp_path, *options)
    assert coverage["tasks"] == {"real": 1, "of": 1}
    assert coverage["task_faults"]["task_crash"]["tried"] == 1
