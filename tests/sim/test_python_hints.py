"""The hints for a Python flow are valid Python."""

import pytest

from graft.errors import UsageError
from graft.sim.full.protection import SERVICES_HINT
from graft.testing import play, simulate
from graft.use_cases.simulation.advice import hint_for_file
from tests.sim.real_flows import small_working_directory  # noqa: F401

SITE = """
from graft import approval, flow, fn, shell

@flow
def site():
    review = approval("review", "Ship?", timeout="2d", on_timeout={"value": {"approved": False}})
    shell("publish", "true", effect="idempotent").after(review)"""

LOAD = """
from graft import flow, task

@task
def extract(): ...

@task
def load(rows: list[int]) -> None: ...

@flow(sim={"mock": {"extract": {"returns": "x"}, "load": {"real": True}}})
def etl():
    load(extract())
"""


@pytest.mark.parametrize(
    ("toml", "python"),
    [
        ("retry = { attempts = 3 }", 'retry={"attempts": 3}'),
        ('when = "default(ok.out.approved, false)"', ".when(fn.default(ok.approved, False))"),
        ('[sim] ignore = ["a[1].db:sales"]', '@flow(sim={"ignore": ["a[1].db:sales"]})'),
        ("[[sim.runs]] params = { a = …, b = … }", '@flow(sim={"runs": [{"params": {"a": …, "b": …}}]})'),
        ('[sim.mock."a.undo"] fails = { "X" = 0.1 }', '@flow(sim={"mock": {"a.undo": {"fails": {"X": 0.1}}}})'),
    ],
)
def test_settings_use_the_syntax_of_the_file(toml, python):
    assert hint_for_file(f"set {toml}, or not", "flow.py") == f"set {python}, or not"
    assert hint_for_file(toml, "flow.toml") == toml


def test_settings_of_an_app_go_to_its_project_file():
    hint = hint_for_file('set [sim] ignore = ["log"]', "jobs.py", app_flow="send")
    assert hint == 'set [tool.graft.sim.flows.send] ignore = ["log"] in pyproject.toml'
    hint = hint_for_file(SERVICES_HINT, "jobs.py", app_flow="send")
    assert "[tool.graft.sim.services]" in hint
    assert "@flow" not in hint


def test_pasting_the_suggested_guard_removes_the_warning(tmp_path):
    def advice(name, source):
        (tmp_path / name).write_text(source)
        return simulate(tmp_path / name, seeds=3, faults=["no_answer"], tier="core").play().advice

    [warning] = advice("unguarded_site.py", SITE)
    assert warning.line == 7
    assert advice("guarded_site.py", SITE + warning.fix.removeprefix("add ").partition(";")[0]) == []


def test_a_mock_that_a_real_task_rejects_suggests_a_real_producer(tmp_path):
    (tmp_path / "mocked_extract.py").write_text(LOAD)
    with pytest.raises(UsageError, match='"real": True'):
        simulate(tmp_path / "mocked_extract.py", seeds=1).play()


def test_the_trace_does_not_call_an_expired_approval_answered(tmp_path):
    (tmp_path / "expired_site.py").write_text(SITE)
    trace = str(play(tmp_path / "expired_site.py", mock={"review": {"fails": {"no_answer": 1}}}).story)
    assert "`review` times out" in trace
    assert "is answered" not in trace
