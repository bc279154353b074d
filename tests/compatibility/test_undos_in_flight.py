"""Runs of 0.8.0 continue, although their undos now compile with the options of their tasks."""

import subprocess

import pytest

from tests.compatibility.releases import V0_8_0
from tests.support.forking import graft_command

pytestmark = [pytest.mark.slow, pytest.mark.release]

# The hotel is booked after the upgrade, so its undo has the retry that it needs. Recorded undos keep their options.
SAGAS = """
from pathlib import Path
from graft import Context, Retry, flow, task

ROOT = Path({root!r})

def log(line):
    with open(ROOT / "log", "a") as file:
        print(line, file=file)

@task
def book(what: str) -> None:
    log(f"book {{what}}")

@task(retry=Retry(3, initial="1ms"), timeout="1h", uses={{"undeclared": 1}})
def cancel(ctx: Context, what: str) -> None:
    (ROOT / "go").read_text()
    if what == "hotel" and ctx.attempt == 1:
        raise RuntimeError("busy")
    log(f"cancel {{what}}")

@task
def pay() -> None:
    raise ValueError("declined")

@task(retry=Retry(1, then="pause"))
def gate() -> None:
    (ROOT / "go").read_text()

@flow
async def replayed():
    await book("flight").undo(cancel, "flight")
    await gate()
    await book("hotel").undo(cancel, "hotel")
    await pay()

@flow
def planned():
    flight = book("flight").undo(cancel, "flight")
    pay().after(book("car").after(gate().after(flight)).undo(cancel, "car"))

@flow
async def stranded():
    await book("car").undo(cancel, "car")
    await pay()
"""


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("replayed", ["book flight", "book hotel", "cancel hotel", "cancel flight"]),
        ("planned", ["book flight", "book car", "cancel car", "cancel flight"]),
        ("stranded", ["book car", "cancel car"]),
    ],
)
def test_a_saga_of_an_earlier_release_is_rolled_back(program_of, tmp_path, name, expected):
    project = tmp_path / "project"
    project.mkdir()
    (project / "sagas.py").write_text(SAGAS.format(root=str(tmp_path)))

    def run(program, *arguments):
        result = subprocess.run([*program, *arguments], cwd=project, capture_output=True, text=True, check=False)
        return result.returncode, result.stdout + result.stderr

    code, output = run(program_of(V0_8_0), "run", f"sagas.py:{name}", "--id", "trip")
    assert code == 3, output
    (tmp_path / "go").touch()
    code, output = run(graft_command(), "run", f"sagas.py:{name}", "--id", "trip")
    assert code == 3, output  # It is still the same flow.
    code, output = run(graft_command(), "retry", "trip")
    assert code == 1, output
    assert (tmp_path / "log").read_text().splitlines() == expected
