from dataclasses import dataclass
from pathlib import Path

from graft import approval, flow, task, template

LEDGER = Path(__file__).parent / "out" / "ledger"


@dataclass
class Claim:
    employee: str
    cents: int


@dataclass
class Payment:
    to: str
    cents: int


def book(action: str, claim: Claim) -> None:
    LEDGER.parent.mkdir(exist_ok=True)
    with LEDGER.open("a") as ledger:
        print(action, claim.employee, claim.cents, file=ledger)


@task
def reserve(claim: Claim) -> None:
    book("reserved", claim)


@task
def release(claim: Claim) -> None:
    book("released", claim)


@task(effect="once")
def pay(claim: Claim) -> Payment:
    book("paid", claim)
    return Payment(claim.employee, claim.cents)


@flow
def reimburse(claim: Claim):
    """Reserve the budget for a claim, and pay it once a manager approves."""
    reserved = reserve(claim).undo(release, claim)
    review = approval("review", template("Pay {} cents to {}?", claim.cents, claim.employee), timeout="7d")
    return pay(claim).after(review.after(reserved))
