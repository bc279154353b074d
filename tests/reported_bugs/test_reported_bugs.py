"""Simulations of the model-written pairs of faulty and corrected flows. See README.md."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.forking import graft_command
from tests.support.programs import server_programs as server_programs

pytestmark = [pytest.mark.release, pytest.mark.usefixtures("server_programs")]

FLOWS = Path(__file__).parent / "flows"
NAMES = sorted(path.name.removesuffix("_corrected.py") for path in FLOWS.glob("*_corrected.py"))

# A part of the finding for each bug that the simulator detects.
FINDINGS = {
    "abandoned_handler": "restarted without answering the request `price`",
    "fresh_key": "2 items instead of 1 in world.payments.charges",
    "invoice_conflict": "`record` cannot recover",
    "merged_settings": "end as neither order of them does",
    "offset_backfill": "`fill_domains` is not safe to retry",
    "popped_job": "`drain` is not safe to retry",
    "quota_expiry": "`count_call` is not safe to retry",
    "webhook_marker": "`grant` is not safe to retry",
}
# A part of the tip for each bug that gets one.
TIPS = {
    "dropped_cursor": "keeps restarting with the same params",
    "early_rollback": "`create` took effect after `remove_all`",
    "interleaved_handlers": "depends on how steps interleave",
    "late_compensation": "`cancel_bookings` ran but missed this effect",
}


def simulate(file, directory):
    shutil.copy(FLOWS / file, directory)
    command = [*graft_command(), "sim", file, "--real"]
    return subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


@pytest.mark.parametrize("name", NAMES)
def test_a_corrected_flow_passes(name, tmp_path):
    result = simulate(f"{name}_corrected.py", tmp_path)
    assert result.returncode == 0, result.stdout
    assert "no violations" in result.stdout
    assert "tip:" not in result.stdout


@pytest.mark.parametrize("name", FINDINGS)
def test_a_detected_bug_is_still_detected(name, tmp_path):
    result = simulate(f"{name}_faulty.py", tmp_path)
    assert result.returncode == 1, result.stdout
    assert FINDINGS[name] in result.stdout


@pytest.mark.parametrize("name", TIPS)
def test_a_suspected_bug_gets_a_tip(name, tmp_path):
    result = simulate(f"{name}_faulty.py", tmp_path)
    assert TIPS[name] in result.stdout
