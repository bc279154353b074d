"""The client of a payment provider that does not deduplicate charges, but can look them up."""

import httpx2


class Declined(Exception):
    pass


class Payments:
    def __init__(self, http: httpx2.AsyncClient):
        self.http = http

    async def charge(self, reference: str, order_id: str, card: str, cents: int) -> str:
        """Charge a card, and return the receipt."""
        charge = {"reference": reference, "order_id": order_id, "card": card, "cents": cents}
        response = await self.http.post("/charges", json=charge)
        if response.status_code == 402:
            raise Declined(card)
        return response.raise_for_status().json()

    async def find(self, reference: str) -> str | None:
        """Return the receipt of a charge, or None if there is none."""
        response = await self.http.get("/charges", params={"reference": reference})
        return response.raise_for_status().json()

    async def refund(self, order_id: str) -> None:
        """Refund whatever an order has paid. Repeating this has no effect."""
        response = await self.http.post("/refunds", params={"order_id": order_id})
        response.raise_for_status()
