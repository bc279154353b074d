"""Sample deployments and runs, for the page tests and the screenshots."""

import shutil
import subprocess
from pathlib import Path

from tests.support.forking import graft_command
from tests.support.waiting import until_sync

FLOWS = Path(__file__).with_name("flows")


def deploy(flow, *options):
    result = subprocess.run([*graft_command(), "deploy", flow, *options], capture_output=True, text=True)
    assert result.returncode == 0, result.stderr


def deploy_samples(directory, *options):
    """Deploy a copy of each sample flow, then a second version of `release`."""
    flows = shutil.copytree(FLOWS, directory / "flows")
    for flow in sorted(flows.iterdir()):
        deploy(flow, *options)
    release = flows / "release.toml"
    release.write_text(release.read_text().replace("serving", "routing"))
    deploy(release, *options)


def wait_for_status(ui, run_id, status):
    until_sync(lambda: ui.get("/runs", prefix=run_id, status=status)["items"])


def run_until(ui, status, flow, run_id, **params):
    ui.post(f"/flows/{flow}/runs", run_id=run_id, params=params)
    wait_for_status(ui, run_id, status)
