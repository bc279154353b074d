"""All attempts share one idempotency key. If none is confirmed, the run fails, and its retry uses that key too."""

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
    key = str(graft.uuid4())
    for attempt in range(3):
        try:
            return await charge(key, customer, cents)
        except OSError:
            if attempt == 2:
                raise
        await sleep("5s")
