"""Sample deployments and runs, for the page tests and the screenshots."""

import shutil
import subprocess
from pathlib import Path

from tests.support.forking import graft_command
from tests.support.waiting import until_sync

FLOWS = Path(__file__).with_name("flows")
LONG_FLOWS = Path(__file__).with_name("run_flows") / "long_flows.py"
SUPPORT_AGENT = Path(__file__).with_name("run_flows") / "support_agent.py"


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


def deploy_order(directory, *options):
    """Deploy a copy of the flow `order`, which waits for a request."""
    (directory / "order").mkdir()
    flow = shutil.copy(FLOWS.with_name("run_flows") / "order.py", directory / "order")
    deploy(f"{flow}:order", *options)


def wait_for_status(ui, run_id, status):
    until_sync(lambda: ui.get("/runs", prefix=run_id, status=status)["items"])


def run_until(ui, status, flow, run_id, **params):
    ui.post(f"/flows/{flow}/runs", run_id=run_id, params=params)
    wait_for_status(ui, run_id, status)


INVOICE = """
import graft

@graft.task
def send(currency: str) -> None: ...

@graft.flow
async def invoice() -> str:
    await send({currency})
    await graft.signal("paid")
    return {result!r}
"""


def deploy_invoice(directory, *options, currency=None, result="paid"):
    """Deploy the flow `invoice`. By default, it reads its currency from a file, which a replay must not do."""
    source = directory / "invoice" / "invoice.py"
    source.parent.mkdir(exist_ok=True)
    currency = currency or f"open({str(directory / 'currency')!r}).read()"
    source.write_text(INVOICE.format(currency=currency, result=result))
    deploy(source, *options)


def park_invoice(ui, directory, *options):
    """Park the run `invoice-7`: an upgrade to version 2 makes it replay, after its file has changed."""
    (directory / "currency").write_text("EUR")
    run_until(ui, "waiting", "invoice", "invoice-7")
    deploy_invoice(directory, *options, result="settled")
    ui.post("/runs/invoice-7/pause")
    ui.post("/runs/invoice-7/upgrade", version=2)
    (directory / "currency").write_text("USD")
    ui.post("/runs/invoice-7/unpause")
    until_sync(lambda: ui.get("/runs/invoice-7")["is_parked"])
