"""Runs that 0.9.0 has started finish by its rules, although their flows could no longer start a run.

Each waits for an approval while Graft is upgraded, and reaches the refused constructs afterwards.
"""

import subprocess
import sys

import pytest

from tests.compatibility.releases import V0_9_0
from tests.support.forking import graft_command

pytestmark = pytest.mark.slow

FILES = {
    "inner.toml": "concurrency.limit = 1\nnodes.a.value = 1",
    # These compile as before, but a strict run would skip or fail each step that leaves a mark.
    "rules.toml": """
name = "rules"
[nodes]
order   = { run = "echo '{\\"id\\": null}'", output = "json" }
flag    = { run = "echo false" }
backup  = { run = "false", on_failure = "continue" }
verify  = { run = "true", needs = ["backup"] }
purge   = { run = "touch marks/failure", needs = ["verify", "flag"] }
review  = { wait = "approval", timeout = "1ms", on_timeout = "skip" }
publish = { run = "touch marks/expiry", needs = ["review", "flag"] }
untyped = { run = 'touch "marks/$X"', env = { X = "untyped-${ order.out.id }" }, on_failure = "continue" }
text    = { run = "touch marks/text", when = "bool(flag.out and true)", on_failure = "continue" }
""",
    "refused.toml": """
[params]
ref = { type = "string?", default = "${ null }" }
day = { default = "mon" }
[nodes]
gate      = { wait = "approval" }
rules     = { flow = "rules.toml", needs = ["gate"] }
release   = { run = "true", needs = ["gate"], catch = [{ on = ["*"], to = "alert" }] }
alert     = { run = "true" }
roll_back = { run = "touch marks/GR218", needs = ["alert", "gate"] }
charge    = { python = "shop:charge", needs = ["gate"] }
inner     = { flow = "inner.toml", needs = ["gate"] }
script    = { run = "#!/usr/bin/env python3\\ntouch marks/GR228", needs = ["gate"] }
braces    = { run = "touch marks/GR229 # {{ params.day }}", needs = ["gate"] }
typed     = { run = 'touch "marks/$X"', env = { X = "GR126-${ params.ref }" }, needs = ["gate"] }
backup    = { run = "false", on_failure = "continue", needs = ["gate"] }
verify    = { run = "true", needs = ["backup"] }
purge     = { run = "echo purged", needs = ["verify", "gate"] }
[outputs]
purged = "${ purge.out }"
""",
    "shop.py": """
from decimal import Decimal
from pathlib import Path

import graft
from graft import NodeResult, approval, flow, shell, task

MARKS = Path("marks/")

@task(effect="once")
def charge() -> None:
    (MARKS / "GR227").touch()

@task
def quote() -> Decimal:
    return Decimal("9.50")

@task
def show(price) -> None:
    (MARKS / "GR310").touch()

@task(concurrency={"limit": 1})
def limited_undo() -> None: ...

@task
def undo() -> None:
    (MARKS / "undone").touch()

@task(expands=True)
def add() -> NodeResult[None]:
    return NodeResult(None, nodes={"added": {"run": "#!/usr/bin/env python3\\ntouch marks/added"}})

@flow
def refused():
    gate = approval("gate", "Go on?")
    approval("ignored", "Deploy?", timeout="1ms", on_timeout="skip").after(gate)
    shell("touch marks/GR226").after(gate).undo(limited_undo)
    show(quote().after(gate))
    add().after(gate)

@flow
def decimals():
    show(quote())

@flow
async def caller():
    await shell("true").undo(undo)
    await approval("gate", "Go on?")
    await decimals()
    await flow("sub.toml")()
    await shell("true").undo(limited_undo)
    await graft.arun("sub.toml", id="started")
""",
    "sub.toml": """
[nodes]
rules  = { flow = "rules.toml" }
charge = { python = "shop:charge" }
inner  = { flow = "inner.toml" }
""",
    "service.py": """
import sys

import graft
import shop

app = graft.App("service")

@app.flow
async def parent():
    await graft.signal("go")
    await shop.decimals()

@app.flow
def dag():
    shop.show(shop.quote().after(graft.signal("go")))

if __name__ == "__main__":
    with app:
        for flow in (parent, dag):
            run = graft.start(flow, id=flow.__name__) if sys.argv[1] == "start" else graft.get_run(flow.__name__)
            if sys.argv[1] == "finish":
                run.signal("go")
                run.result(timeout=600)
""",
}
OLD_RULES = {"failure", "expiry", "untyped-null", "text"}


@pytest.fixture
def project(tmp_path):
    (tmp_path / "marks").mkdir()
    for name, text in FILES.items():
        (tmp_path / name).write_text(text.replace("marks/", f"{tmp_path}/marks/"))  # A deployment runs in a copy.
    return tmp_path


def run(project, program, *arguments, code=0):
    result = subprocess.run(
        [*program, *arguments], cwd=project, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    assert result.returncode == code, result.stdout + result.stderr
    return result.stdout + result.stderr


def marks(project):
    return {path.name for path in (project / "marks").iterdir()}


@pytest.mark.parametrize(
    ("flow", "expected"),
    [
        ("refused.toml", {"GR126-null", "GR218", "GR227", "GR228", "GR229", *OLD_RULES}),
        ("shop.py:refused", {"GR226", "GR310", "added"}),
    ],
)
def test_a_dag_finishes(program_of, project, flow, expected):
    run(project, program_of(V0_9_0), "run", flow, "--id", "old", code=3)
    refusal = run(project, graft_command(), "run", flow, code=2)
    assert all(f"error[{mark[:5]}]" in refusal for mark in expected if mark.startswith("GR"))
    assert "has changed" not in run(project, graft_command(), "resume", "old", code=3)
    run(project, graft_command(), "approve", "old/gate")
    assert marks(project) == expected


@pytest.mark.release
def test_an_async_run_calls_such_sub_flows_afterwards(program_of, project):
    run(project, program_of(V0_9_0), "run", "shop.py:caller", "--id", "old", code=3)
    run(project, graft_command(), "reject", "old/gate", code=1)
    (project / "marks" / "undone").unlink()
    # A retry keeps the run's rules.
    run(project, graft_command(), "retry", "old", code=3)
    run(project, graft_command(), "approve", "old/gate")
    assert marks(project) == {"GR227", "GR310", *OLD_RULES}
    assert "has no annotation" in run(project, graft_command(), "logs", "old", "flow")


def test_a_new_async_run_parks_at_such_a_sub_flow_and_undoes_nothing(project):
    run(project, graft_command(), "run", "shop.py:caller", "--id", "new", code=3)
    assert "has no annotation" in run(project, graft_command(), "approve", "new/gate", code=3)
    assert marks(project) == set()


@pytest.mark.release
def test_a_stored_deployment_starts_runs_under_the_new_rules(program_of, project):
    run(project, program_of(V0_9_0), "deploy", "sub.toml")
    run(project, graft_command(), "run", "sub")
    assert marks(project) == {"GR227"}


@pytest.mark.release
def test_the_runs_of_an_app_wait_for_a_release_that_compiles(program_of, project):
    old_python = program_of(V0_9_0)[: program_of(V0_9_0).index(sys.executable) + 1]
    run(project, old_python, "service.py", "start")
    assert "GR310" in run(project, [sys.executable], "service.py", "finish", code=1)

    # The sub-flow of the async run stays as it is.
    service = project / "service.py"
    service.write_text(service.read_text().replace("shop.show(shop.quote()", "shop.undo().after(shop.quote()"))
    run(project, [sys.executable], "service.py", "finish")
    assert marks(project) == {"GR310"}
