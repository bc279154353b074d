"""The flow repeats a charge that timed out under a new idempotency key, so the customer pays twice."""

import json
import urllib.request

import graft
from graft import flow, sleep, task


@task
def charge(key: str, customer: str, cents: int) -> None:
    body = json.dumps({"customer": customer, "cents": cents}).encode()
    headers = {"Content-Type": "application/json", "Idempotency-Key": key}
    request = urllib.request.Request("https://bank.example/charges", body, headers)
    urllib.request.urlopen(request, timeout=10).close()


@flow(sim={"http": {"https://bank.example/charges": {"model": "payments"}}})
async def top_up(customer: str = "ann", cents: int = 2000) -> None:
    for attempt in range(3):
        key = str(graft.uuid4())
        try:
            return await charge(key, customer, cents)
        except OSError:
            if attempt == 2:
                raise
        await sleep("5s")
