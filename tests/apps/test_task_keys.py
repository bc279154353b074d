"""The `concurrency` of an `@app.task`: its key reads the arguments, is shared by all callers, and keeps order."""

import asyncio
import threading
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import pytest

import graft
from graft.errors import GraftError
from tests.support.waiting import until_sync

app = graft.App("keys")
applied = []
holding = threading.Event()
released = threading.Event()
ACCOUNT = UUID(int=7)


@dataclass
class Order:
    account: UUID
    total: Decimal = Decimal(1)


@app.task(concurrency={"key": graft.expression("params.event.account")})
def apply(event: dict):
    applied.append(event["number"])


@app.task(concurrency={"key": graft.expression("f'{params.order.account}/{params.region}'"), "when_full": "reject"})
def charge(order: Order, region: str = "eu", holds: bool = False):
    if holds:
        holding.set()
        released.wait()
    return "charged"


@app.task(priority=graft.expression("params.urgency"), timeout=graft.expression("params.limit"))
def notify(urgency: int, limit: str = "1h"):
    return urgency


BY_PLAN = {
    "key": graft.expression("params.customer"),
    "rate": graft.expression("{'free': '1/d', 'paid': '1000/s', 'broken': 'often'}[params.plan]"),
    "when_full": "reject",
}


@app.task(concurrency=BY_PLAN)
def deliver(customer: str, plan: str):
    return "sent"


@app.flow(concurrency=BY_PLAN)
async def export(customer: str, plan: str):
    return "sent"


@app.flow
async def call(customer: str, plan: str, name: str):
    return await outcome_of({"deliver": deliver, "export": export}[name](customer, plan))


async def outcome_of(step):
    try:
        return await step
    except graft.StepRejected:
        return "rejected"


@app.flow
async def checkout(region: str):
    return await asyncio.gather(
        outcome_of(charge(Order(ACCOUNT))),
        outcome_of(charge.using(name="renamed")(Order(ACCOUNT), "eu")),
        outcome_of(charge(Order(ACCOUNT), region=region)),
        outcome_of(charge.using(concurrency={"key": f"{ACCOUNT}/eu"})(Order(ACCOUNT))),
        notify(5),
    )


@app.flow
def renew(region: str):
    orders = [{"account": str(ACCOUNT)}, {"account": str(UUID(int=8))}]
    return charge.map(orders, tolerate=1)


@pytest.fixture(scope="module", autouse=True)
def _entered():
    with app.testing():
        yield


@pytest.fixture
def _held():
    """Hold the key of `ACCOUNT` in the default region with an enqueued call."""
    holding.clear()
    released.clear()
    run = charge.enqueue(Order(ACCOUNT), holds=True)
    try:
        until_sync(holding.is_set)
        yield
    finally:
        released.set()
        run.result(timeout=60)


@pytest.mark.usefixtures("_held")
def test_an_awaited_call_shares_the_declared_key_but_not_its_own():
    assert checkout.enqueue("us").result(timeout=60) == ["rejected", "rejected", "charged", "charged", 5]


@pytest.mark.usefixtures("_held")
def test_a_dag_shares_the_key_which_reads_the_arguments_and_not_its_params():
    assert renew.enqueue("us").result(timeout=60) == [None, "charged"]


@pytest.mark.parametrize("is_batch", [False, True])
def test_calls_take_a_key_in_order_whatever_their_arguments_hold(is_batch):
    applied.clear()
    events = [{"account": "a1", "number": number} for number in range(30)]
    for event in events[::3]:
        event["at"] = datetime(2030, 1, 1, tzinfo=UTC)
    runs = apply.enqueue_many(map(apply.prepare, events)) if is_batch else list(map(apply.enqueue, events))
    for run in runs:
        run.result(timeout=60)
    assert applied == list(range(30))


def start(way, customer, plan):
    """Return "sent" or "rejected" for a start of `deliver` or `export`."""
    name, _, is_called = way.partition(" ")
    try:
        run = call.enqueue(customer, plan, name) if is_called else globals()[name].enqueue(customer, plan)
        return run.result(timeout=60)
    except GraftError as error:
        if "has reached its rate of 1/d" not in str(error):
            raise
        return "rejected"


@pytest.mark.parametrize("way", ["deliver", "deliver called", "export", "export called"])
def test_a_rate_is_computed_for_each_start(way):
    assert [start(way, way, plan) for plan in ("free", "free", "paid", "free")] == ["sent", "rejected"] * 2
    with pytest.raises(Exception, match=r"`concurrency\.rate` is not a rate"):
        start(way, way, "broken")
