"""A bank whose accounts and transfers are runs, and the audit of its books.

Nothing here deduplicates: an account posts every request that it receives. So the books balance only if Graft starts
each transfer once and delivers each request once.
"""

import asyncio
from collections import Counter
from dataclasses import asdict, dataclass
from itertools import count

import graft
from graft import flow, signal

OPENING_CENTS = 100
POSTINGS_PER_HISTORY = 2
TELLERS = 3
ADDRESSES = {"ann": {"id": "ann"}, "bob": {"alias": "bob"}, "cat": {"alias": "cat"}}


@dataclass
class Posting:
    """A change to the balance of an account."""

    transfer: int
    cents: int


@flow
async def account(balance: int = OPENING_CENTS, ledger: list[list[int]] | None = None, restarts: int = 0) -> dict:
    """Apply postings until a request without one closes the account."""
    ledger = ledger or []
    requests = graft.requests("post", Posting | None)
    for _ in range(POSTINGS_PER_HISTORY):
        request = await anext(requests)
        if request.data is None:
            statement = {"balance": balance, "ledger": ledger, "restarts": restarts}
            await request.reply(statement)
            return statement
        if balance + request.data.cents < 0:
            await request.reject("insufficient funds")
            continue
        balance += request.data.cents
        ledger.append([request.data.transfer, request.data.cents])
        await request.reply(balance)
    graft.restart(balance=balance, ledger=ledger, restarts=restarts + 1)


def post(owner: str, posting: Posting | None):
    """Return the step that sends a request to an account, and opens the account if necessary."""
    return graft.arequest_with_start(account, "post", posting, **ADDRESSES[owner])


@flow
async def transfer(number: int, source: str, target: str, cents: int) -> bool:
    """Move money, and return False if the source has too little."""
    try:
        await post(source, Posting(number, -cents))
    except graft.RequestRejected:
        return False
    await post(target, Posting(number, cents))
    return True


@dataclass
class Order:
    number: int
    source: str
    target: str
    cents: int


def draw_order(number: int) -> Order:
    owners = list(ADDRESSES)
    source = owners.pop(int(graft.random() * len(owners)))
    target = owners[int(graft.random() * len(owners))]
    return Order(number, source, target, 1 + int(graft.random() * 1.2 * OPENING_CENTS))


async def run_bank(is_open) -> dict:
    """Keep `TELLERS` transfers in flight while `is_open(number)`, then close the accounts and return the books."""
    numbers = count()
    orders = []

    async def teller():
        while is_open(number := next(numbers)):
            order = asdict(draw_order(number))
            run = await graft.astart(transfer, order)
            is_done = await run.result()
            orders.append(order | {"is_done": is_done})
            graft.publish(finished=len(orders))

    await asyncio.gather(*(teller() for _ in range(TELLERS)))
    return {"orders": orders, "accounts": {owner: await post(owner, None) for owner in ADDRESSES}}


@flow
async def bank(transfers: int = 6) -> dict:
    return await run_bank(lambda number: number < transfers)


@flow
async def bank_until_closed() -> dict:
    closing = asyncio.ensure_future(signal("close"))
    return await run_bank(lambda number: not closing.done())


def audit(books: dict, flows: list[str]) -> None:
    """Assert that money was conserved and each transfer applied once. `flows` has the flow of each started run."""
    orders = books["orders"]
    accounts = books["accounts"]
    assert sorted(order["number"] for order in orders) == list(range(len(orders)))
    total = sum(statement["balance"] for statement in accounts.values())
    assert total == OPENING_CENTS * len(ADDRESSES), f"the bank has {total} cents"

    expected = {owner: [] for owner in ADDRESSES}
    for order in orders:
        if order["is_done"]:
            expected[order["source"]].append([order["number"], -order["cents"]])
            expected[order["target"]].append([order["number"], order["cents"]])
    for owner, statement in accounts.items():
        assert sorted(statement["ledger"]) == sorted(expected[owner]), f"the ledger of {owner} is wrong"
        assert statement["balance"] == OPENING_CENTS + sum(cents for _, cents in expected[owner])
        assert statement["balance"] >= 0
    assert Counter(flows) == {"transfer": len(orders), "account": len(ADDRESSES)}, f"the runs are {Counter(flows)}"
