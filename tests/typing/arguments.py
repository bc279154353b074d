"""Static typing contract for the arguments and options of calls, checked by mypy and pyright but never run."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal, assert_type

from graft import Context, Planned, Retry, flow, item, scope, secret, shell, task
from tests.typing.flows import Charge, Price, charge, fulfil, pack, quote, refund


@dataclass
class Address:
    city: str


@task
def ship(to: Address, speed: Literal["fast", "slow"], prices: list[Price], extras: dict[str, list[int]]) -> bool:
    return True


@task
async def fetch(url: str, headers: dict[str, Any] | None = None, timeout: int = 3) -> bytes:  # noqa: ASYNC109
    return b""


@task
async def post(context: Context, body: dict[str, Any]) -> int:
    return 200


@task
def context_last(text: str, ctx: Context) -> None: ...


@task(timeout="1s")
def context_by_keyword(text: str, count: int, *, ctx: Context) -> None: ...


@task
def context_between(text: str, ctx: Context, count: int) -> None: ...


class Resize:
    def execute(self, config: Address) -> None: ...


@flow
async def child(body: dict[str, Any]) -> int:
    return await post(body)


@flow
async def signatures() -> None:
    assert_type(await fetch("a", timeout=1), bytes)
    assert_type(await post({}), int)
    assert_type(await charge(cents=3), Charge)
    assert_type(await child({}), int)
    await charge("3")  # type: ignore[call-overload]
    await post(3)  # type: ignore[call-overload]
    await child(3)  # type: ignore[call-overload]
    await fulfil("a")  # type: ignore[call-overload]


@flow
async def unchecked() -> None:
    await context_last("a")
    await context_by_keyword("a", 1)
    await context_between("a", 1)
    await task(Resize)(city="Oslo")


@flow
async def inline_options() -> None:
    assert_type(await charge(3, timeout="5s", retry=Retry(3)), Charge)
    assert_type(await charge(3, name="first"), Charge)
    assert_type(await fetch("a", timeout=1, timeout_="5s"), bytes)
    assert_type(await child({}, timeout="1h"), int)


@flow
async def using(urls: list[str], by_name: dict[str, str]) -> None:
    patient = fetch.using(timeout=timedelta(hours=1), retry=Retry(3), name="page")
    assert_type(await patient("a", timeout=1), bytes)
    assert_type(await charge.using(effect="once")(3).undo(refund.using(timeout=5)), Charge)
    assert_type(await child.using(timeout="1h")({}), int)
    assert_type(await fetch.using(max_parallel=2).map(urls), list[bytes])
    assert_type(await fetch.using(tolerate="10%").map(by_name), dict[str, bytes])
    await patient(3)  # type: ignore[arg-type]
    await charge.using(timeout="5s")("3")  # type: ignore[call-overload]
    await child.using(timeout="5s")()  # type: ignore[call-arg]
    fetch.using(timeuot="5s")  # type: ignore[call-arg]
    fetch.using(max_parallel="2")  # type: ignore[arg-type]


@flow
def placeholders(order: dict[str, Any]) -> None:
    price = quote(order)
    output = shell("date")
    with scope("group") as group:
        assert_type(ship(output, output, output, output), Planned[bool])
    ship(to=group, speed=price.speed, prices=[price, {"total": output}], extras={"a": [output, 1], "b": output})
    assert_type(pack.map(price, charge=item), Planned[list[str]])
    fetch.using(when=price.total > 3, priority=output)(secret("url"))
    fulfil(output, [output], when=output)
    fulfil.using(timeout="1h")(output, [output])
    ship(output, "sideways", [], {})  # type: ignore[call-overload]


def test_outside_a_flow(ctx: Context) -> None:
    charge(ctx, 3).close()
