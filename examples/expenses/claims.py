from dataclasses import dataclass
from pathlib import Path

from graft import Context, approval, flow, task, template

LEDGER = Path(__file__).parent / "out" / "ledger"


@dataclass
class Claim:
    employee: str
    cents: int


@dataclass
class Payment:
    to: str
    cents: int


def book(action: str, claim: Claim, key: str) -> None:
    """Add an entry to the ledger, unless an earlier attempt with this key already has."""
    entry = f"{action} {claim.employee} {claim.cents} {key}\n"
    LEDGER.parent.mkdir(exist_ok=True)
    with LEDGER.open("a+") as ledger:
        ledger.seek(0)
        if entry not in ledger.readlines():
            ledger.write(entry)


@task(effect="idempotent")
def reserve(ctx: Context, claim: Claim) -> None:
    book("reserved", claim, ctx.idempotency_key)


@task(effect="idempotent")
def release(ctx: Context, claim: Claim) -> None:
    book("released", claim, ctx.idempotency_key)


@task(effect="once")
def pay(ctx: Context, claim: Claim) -> Payment:
    book("paid", claim, ctx.idempotency_key)
    return Payment(claim.employee, claim.cents)


@flow
def reimburse(claim: Claim):
    """Reserve the budget for a claim, and pay it once a manager approves."""
    reserved = reserve(claim).undo(release, claim)
    review = approval("review", template("Pay {} cents to {}?", claim.cents, claim.employee), timeout="7d")
    return pay(claim).after(review.after(reserved))
