"""The `rerun:` commands of release 0.3.0 still give its results, although there are more faults now."""

import json
import shlex
import shutil
import sys
from pathlib import Path

import pytest

GALLERY = Path(__file__).resolve().parents[3] / "examples" / "sim-gallery"
EXPORT = """\
from pathlib import Path

from graft import flow, task


@task
def export() -> None:
    if Path("export.done").exists():
        return
    Path("export.done").touch()
    Path("export.csv").write_text("day,cents")


@flow
async def nightly() -> None:
    await export()
"""

# The rule, the status and the injected faults, as that release has printed them with `--json`.
RESULTS = {
    "double-charge.toml --seed 1 --tier core": ("repeated", "failed", ["1"]),
    "hidden-charge.toml --seed 0 --tier core --faults steps": ("always", "succeeded", ["1", "2"]),
    "hidden-charge.toml --seed 3 --tier full": (None, "succeeded", ["1", "3", "4", "2", "5"]),
    "lost-refund.toml --explore --only charge:lost_reply --faults step_error,lost_reply": (
        "left_behind",
        "failed",
        ["charge:lost_reply"],
    ),
    "lost-refund.toml --explore --only b@2,charge:step_error": (None, "failed", ["b@2", "charge:step_error"]),
}
REAL_RESULTS = {
    "export.py --seed 0 --only export:crash@2 --real": ("not_idempotent", "succeeded", ["export:crash@2"]),
    "export.py --seed 3 --real": (None, "succeeded", ["1", "2", "5", "3", "4"]),
}


@pytest.mark.parametrize(
    "command", [*RESULTS, *(pytest.param(command, marks=pytest.mark.release) for command in REAL_RESULTS)]
)
def test_a_released_command_reproduces(graft, command, tmp_path, monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.delitem(sys.modules, "export", raising=False)
    shutil.copytree(GALLERY, tmp_path, dirs_exist_ok=True)
    (tmp_path / "export.py").write_text(EXPORT)
    record = json.loads(graft("sim", *shlex.split(command), "--json").out)
    sys.modules.pop("export", None)
    assert (record.get("rule"), record["status"], record["faults"]) == (RESULTS | REAL_RESULTS)[command]
