"""Flows that cooperate, for the tests of `play` and `graft sim`. A comment marks each line that a finding names."""

import contextlib
import random

import graft
from graft import approval, flow, http, signal, sleep, task
from graft.errors import UnknownRun


@task
def pack(item: str) -> str:
    return f"box of {item}"


@flow
async def account(balance: int = 100) -> None:
    graft.publish(balance=balance)
    async for request in graft.requests("add", int):
        if balance + request.data < 0:
            await request.reject("insufficient funds")
            continue
        balance += request.data
        graft.publish(balance=balance)
        await request.reply(balance)


CONSERVED = [
    {"at_end": "run.status != 'succeeded' or [other.published.balance for other in others] == [70, 130]"},
    {"always": "len([r for other in others for r in other.replies if r.status == 'replied']) <= 2"},
]


@flow(sim={"invariant": CONSERVED})
async def transfer() -> int:
    source = await graft.astart(account, id="a")
    target = await graft.astart(account, alias="b")
    await source.request("add", -30)
    return await target.request("add", 30)


@flow
async def shipment(item: str) -> str:
    await sleep("2d")
    return await pack(item)


@flow
async def order() -> str:
    return (await graft.astart(shipment, {"item": "pen"})).id


@flow
async def awaits_shipment() -> str:
    return await graft.arun(shipment, {"item": "pen"})


@flow
async def notifier(parent: str) -> None:
    await sleep("1h")
    await (await graft.aget_run(parent)).signal("done", "from the child")


@flow(sim={"invariant": [{"at_end": "default(outputs.result, 'from the child') == 'from the child'"}]})
async def listens() -> str:
    await graft.astart(notifier, {"parent": graft.info().run_id})
    return await signal("done")


@flow
async def paid_later() -> int:
    wallet = await graft.astart(account, id="a")
    with graft.fail_after("1d"):
        await signal("paid")
    return await wallet.request("add", 5)


@flow
async def delivery() -> str:
    await approval("release?", name="release")
    return await signal("delivered", returns=str)


@flow
async def awaits_delivery() -> str:
    with graft.fail_after("30d"):
        return await graft.arun(delivery, alias="parcel")


@flow
async def collector() -> list[str]:
    return [await signal("name"), await signal("name")]


@flow
async def names_later() -> list[str]:
    names = await graft.astart(collector)
    await signal("go")
    await names.signal("name", "a")
    await names.signal("name", "b")
    return await names.result()


@flow
async def sender(name: str) -> None:
    await (await graft.aget_run("collector")).signal("name", name)


@flow
async def race() -> list[str]:
    names = await graft.astart(collector, id="collector")
    await graft.astart(sender, {"name": "a"})
    await graft.astart(sender, {"name": "b"})
    return await names.result()


@flow
async def assumes_order() -> None:
    if await race() != ["a", "b"]:
        raise ValueError("b came first")


@flow
async def asks_parent(parent: str, seconds: float | None = None) -> None:
    with contextlib.suppress(TimeoutError):
        await (await graft.aget_run(parent)).request("may_i", timeout=seconds)  # asks


@flow
async def deadlocks() -> None:
    await graft.arun(asks_parent, {"parent": graft.info().run_id})  # awaits


@flow
async def breaks_the_cycle() -> None:
    await graft.arun(asks_parent, {"parent": graft.info().run_id, "seconds": 3600})


@flow
async def leaves_a_deadlock() -> None:
    await graft.astart(deadlocks)


@flow
async def heartbeat() -> None:
    await sleep("1m")
    graft.restart()


@flow
async def starts_a_heartbeat() -> None:
    await graft.astart(heartbeat, alias="heartbeat")


@flow
async def deadlocks_beside_a_heartbeat() -> None:
    await graft.astart(heartbeat, alias="heartbeat")
    await deadlocks()


@flow(concurrency={"limit": 1})
async def exclusive(depth: int = 0) -> None:
    if depth == 0:
        await graft.arun(exclusive, {"depth": 1})  # holds


@flow(concurrency={"limit": 1})
async def locked(is_outer: bool) -> None:
    if is_outer:
        await graft.arun(calls_locked, {"is_outer": False})


@flow
async def calls_locked(is_outer: bool = True) -> None:
    await locked(is_outer)  # queues


@flow
async def broken() -> None:
    raise ValueError("out of stock")  # raises


@flow
async def forgets() -> None:
    await graft.astart(broken)


@flow
async def awaits_an_account() -> None:
    wallet = await graft.astart(account, id="a")
    await wallet.request("add", 1)
    await wallet.result()


@flow
async def leaves_mail() -> None:
    await pack("pen").undo(pack, "nothing")
    await http("https://mail.example/send", method="POST")
    raise ValueError("too late")


@flow
async def awaits_leaves_mail() -> None:
    with contextlib.suppress(graft.RunFailed):
        await graft.arun(leaves_mail)


@flow
async def random_child() -> None:
    await pack(str(random.random()))  # draws


@flow
async def starts_a_random_child() -> None:
    await graft.astart(random_child)


@flow
async def handles() -> str:
    try:
        await graft.arun(broken)
    except graft.RunFailed:
        return "handled"
    return "unreachable"


@flow
async def reserves() -> int:
    try:
        stock = await graft.aget_run("stock")  # addresses
    except UnknownRun:
        return -1
    return await stock.request("add", -1)


OTHERS = [{"flow": "flows.py:account", "id": "stock", "params": {"balance": 5}}]


@flow(sim={"others": OTHERS, "deployed": ["flows.py:shipment"], "invariant": [{"sometimes": "count('pack') == 1"}]})
async def supplied() -> int:
    await graft.astart("shipment", {"item": "pen"})
    return await reserves()


@flow
async def starts_by_name() -> str:
    return await graft.arun("shipment", {"item": "pen"})


@flow
async def poster() -> None:
    await http("https://mail.example/send", method="POST", retry={"attempts": 3})


@flow
async def starts_a_poster() -> None:
    await graft.astart(poster)


@flow
def label(item: str):
    return pack(item)


@flow
def labels(item: str):
    return {"first": pack(item), "second": pack(item)}


@flow
async def runs_dag_flows() -> list:
    return [await label("pen"), await graft.arun(label, {"item": "ink"}), await labels("cap")]


@task
def write(ctx, line: str) -> None:
    ctx.emit(line)
    with open("ledger.txt", "a") as file:
        file.write(f"{line}\n")


@task
def overwrite(ctx, line: str) -> None:
    ctx.emit(line)
    with open("ledger.txt", "w") as file:
        file.write(f"{line}\n")


@flow
async def writer(appends: bool) -> None:
    await (write if appends else overwrite)("paid")


REAL = {"write": {"real": True}}


@flow(sim={"mock": REAL})
async def starts_an_appender() -> None:
    await graft.astart(writer, {"appends": True})


STREAMED = [{"at_end": "others[0].status != 'succeeded' or others[0].stream == ['paid']"}]


@flow(sim={"mock": {"overwrite": {"real": True}}, "invariant": STREAMED})
async def starts_an_overwriter() -> None:
    await graft.astart(writer, {"appends": False})


DOUBLED = [
    {"at_end": "run.status != 'succeeded' or [reply.value for reply in replies] == [8]"},
    {"always": "default(published.last, 4) == 4"},
    {"sometimes": "default(published.last, 0) == 4"},
]


@flow(sim={"mock": {"double": {"returns": 4}}, "invariant": DOUBLED})
async def doubler() -> None:
    request = await anext(graft.requests("double", int))
    graft.publish(last=request.data)
    await request.reply(request.data * 2)
