"""Ten common mistakes. Both checkers require each ignore comment, so each one marks a mistake that they catch."""

import graft
from graft import flow, signal, task


@task
def charge(card: str, cents: int) -> str:
    return card


@flow
async def child(n: int) -> int:
    return n


@flow
async def order(cents: int) -> str:
    await charge(5, "visa")  # type: ignore[call-overload]
    await charge("visa")  # type: ignore[call-overload]
    await charge("visa", 5, cnets=1)  # type: ignore[call-overload]
    await child("x")  # type: ignore[call-overload]
    number: int = await charge("visa", 5)  # type: ignore[assignment]
    text: str = await signal("paid", returns=int)  # type: ignore[assignment]
    charge("visa", 5)  # The forgotten `await` is not caught, because this statement is correct in a `def` flow.
    async for request in graft.requests("ask", int):
        request.data.upper()  # type: ignore[attr-defined]
    return text * number


async def endpoint() -> int:
    run = await graft.astart(order, {"cnets": "5"})  # Not caught: no type relates a dict's keys to a signature.
    result: int = await run.result()  # type: ignore[assignment]
    return result


def test_outside_a_flow() -> None:
    assert charge("visa", 5).upper() == "VISA"
