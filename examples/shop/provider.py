"""A stand-in for the payment provider. It declines the card `expired`, and never responds for the card `slow`."""

from fastapi import FastAPI, HTTPException, Request
from pydantic import BaseModel


class Charge(BaseModel):
    reference: str
    order_id: str
    card: str
    cents: int
    is_refunded: bool = False


api = FastAPI()
ledger: dict[str, Charge] = {}  # by receipt


@api.post("/charges")
async def create(charge: Charge, request: Request) -> str:
    if charge.card == "expired":
        raise HTTPException(402)
    receipt = f"receipt-{len(ledger) + 1}"
    ledger[receipt] = charge
    if charge.card == "slow":
        await request.receive()  # This returns when the client disconnects.
    return receipt


@api.get("/charges")
def find(reference: str) -> str | None:
    return next((receipt for receipt, charge in ledger.copy().items() if charge.reference == reference), None)


@api.post("/refunds")
def refund(order_id: str) -> None:
    for charge in ledger.copy().values():
        if charge.order_id == order_id:
            charge.is_refunded = True


@api.get("/ledger")
def show_ledger() -> dict[str, Charge]:
    return ledger.copy()
