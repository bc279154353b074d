"""Static typing contract for Python flows, checked by mypy and pyright but never run.

Each ignore comment marks an expected error, since both checkers report unused ignores.
"""

from __future__ import annotations

from typing import Any, TypedDict, assert_type

from graft import Context, Planned, Retry, error_of, expression, flow, scope, shell, sleep, task


class Price(TypedDict):
    total: int


class Charge(TypedDict):
    id: str


@task
def quote(order: dict[str, Any]) -> Price:
    return {"total": len(order)}


@task(retry=Retry(8, initial="500ms"), timeout="20s")
async def charge(ctx: Context, cents: int) -> Charge:
    return {"id": f"{ctx.idempotency_key}-{cents}"}


@task
def refund(paid: Charge) -> None: ...


@task
def pack(warehouse: str, *, charge: Charge) -> str:
    return warehouse + charge["id"]


@flow(version="3", timeout="2h")
def fulfil(order_id: str, warehouses: list[str]) -> dict[str, Any]:
    order = shell("fetch", "make order", env={"ID": order_id}, returns=dict[str, Any])
    price = assert_type(quote(order), Planned[Price])
    paid = assert_type(charge(price.total * 2).undo(refund).when(price.total > 3), Planned[Charge])
    with scope("ship", timeout="10m") as ship:
        parcels = assert_type(pack.map(warehouses, charge=paid, max_parallel=8), Planned[list[str]])
    paid.after(price.total)
    paid.after("price")  # type: ignore[arg-type]
    paid.undo(3)  # type: ignore[arg-type]
    return {"parcels": parcels, "ship": ship, "error": error_of(paid)}


@flow
def outer() -> Any:
    return fulfil("a", ["b"])


in_a_file = flow("pick.toml")


@flow
def what_a_call_gives(orders: list[dict[str, Any]]) -> None:
    """Check that calls of tasks, flows and maps return typed references to their results."""
    assert_type(charge(3), Planned[Charge])
    assert_type(quote.map(orders), Planned[list[Price]])
    assert_type(refund(charge(3)), Planned[None])
    assert_type(in_a_file("a").after(fulfil("a", [])), Any)  # outside a flow, the call returns the result
    assert_type(pack("a", charge=charge(3)).repeat(lambda out: out == "done", max=3).on_failure(), Planned[str])
    assert_type(quote(orders[0]).outputs, Any)
    assert_type(quote(orders[0]), Price)  # type: ignore[assert-type]


@flow
def one_step() -> Planned[Price]:
    assert_type(quote({}).close > 3, Any)  # a field, although coroutines have such a method
    return quote({})


@flow(timeout="1h")
def one_step_with_options() -> Planned[Price]:
    assert_type(one_step(), Any)
    assert_type(one_step_with_options(), Any)
    assert_type(outer(), Any)
    return quote({})


@flow
def wrong() -> None:
    """Check that invalid calls are rejected."""
    paid = charge(3)
    paid.repeat(until=paid == 3)  # type: ignore[call-arg]
    paid.catch("http.402")  # type: ignore[call-arg]
    paid.catch(402, to=refund)  # type: ignore[arg-type]
    paid.after(refund)  # type: ignore[arg-type]
    paid.on_failure(3)  # type: ignore[arg-type]
    sleep()  # type: ignore[call-arg]
    scope(timeout="5m")  # type: ignore[call-arg]
    Retry("often")  # type: ignore[arg-type]
    expression(3)  # type: ignore[arg-type]
    flow(3)  # type: ignore[call-overload]
    task(3)  # type: ignore[call-overload]


def test_task_is_callable_from_user_tests() -> None:
    assert_type(quote.function({"a": 1}), Any)
    quote.function(3)  # type: ignore[arg-type]
    assert quote({"a": 1})["total"] == 1
