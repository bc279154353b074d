"""The flow of `flow.toml` in Python: both have the same plan."""

from typing import Annotated

from pick import pick
from shop import carrier, mail, pricing

from graft import (
    Param,
    Retry,
    approval,
    expression,
    finally_,
    flow,
    fn,
    http,
    scope,
    secret,
    shell,
    sleep,
    task,
    template,
)

quote = task(cache="1d")(pricing.quote)
declined = task(ends="failed")(mail.declined)
handover = task(effect="once", retry=Retry(2, on=["python.Refused"]), check=carrier.was_handed_over)(carrier.handover)
summary = task(timeout="1m")(mail.summary)

PAY = "https://pay.example.com/v1"
DAILY = {
    "cron": "0 6 * * 1-5",
    "tz": "Europe/Amsterdam",
    "overlap": "skip",
    "params": {"order_id": "ord_daily"},
}
SIM = {
    "members": 3,
    "faults": ["crash", "partition", "torn_write", "clock_jump"],
    "mock": {"charge": {"returns": {"id": "ch_1"}, "fails": {"http.503": 0.2, "lost_reply": 0.05}}},
    "invariant": [
        {"always": "count('charge') - count('charge.undo') <= 1"},
        {"at_end": "run.status == 'succeeded' or count('charge') == count('charge.undo')"},
    ],
}


@flow(
    name="order-fulfilment",
    version="3.2.0",
    timeout="3d",
    resources={"gpu": 2, "pay_api": {"limit": 4, "rate": "50/s"}},
    concurrency={"key": expression("params.order_id"), "limit": 1, "when_full": "queue"},
    defaults={"timeout": "5m", "retry": Retry(3, initial="1s")},
    schedules=[DAILY],
    sim=SIM,
)
def fulfil(order_id: Annotated[str, Param(pattern="^ord_[a-z0-9]+$")], warehouses: list[str] = ["ams", "fra"]):
    order = shell(
        "fetch",
        'curl -fsS "$BASE/orders/$ORDER_ID"',
        env={"BASE": "https://api.example.com", "ORDER_ID": order_id},
        output="json",
        returns={"total": int, "risk": float, "lines": "list[record]"},
        effect="pure",
    )
    price = quote(order, name="price", cache={"key": [order, "code"], "ttl": "1d"})
    question = template("Order {} has risk {}. Ship it?", order_id, order.risk)
    review = approval("review", question, timeout="1d", on_timeout="fail").when(order.risk > 0.8)
    paid = http(
        "charge",
        f"{PAY}/charges",
        method="POST",
        bearer=secret("PAY_TOKEN"),
        json={"amount": price.total},
        uses={"pay_api": 1},
        timeout="20s",
        total_timeout="10m",
        retry=Retry(8, initial="500ms", max="30s", on=["http.429", "http.5xx", "timeout"], never=["http.402"]),
    ).after(price, review)
    refund = {"method": "POST", "url": f"{PAY}/refunds", "bearer": secret("PAY_TOKEN"), "json": {"charge": paid.id}}
    paid.undo({"http": refund, "retry": Retry(50, max="5m")}).catch("http.402", to=declined)
    parcels = pick.map(warehouses, order=order, as_="wh", max_parallel=8).after(paid)
    pause = sleep("cool_off", "15m").after(parcels)
    with scope("ship", timeout="10m").after(pause):
        label = shell("label", "make-label --gpu", uses={"gpu": 1}, artifacts=["labels/*.pdf"])
        handover().after(label)
    with finally_():
        summary(expression("run.status"), name="report")
    parcels = expression("[p.tracking for p in default(parcels, [])]", parcels=parcels)
    return {"charge_id": fn.default(paid.id, ""), "parcels": parcels}
