"""Static typing contract for `@app.task` and `enqueue`, checked by mypy and pyright but never run."""

from typing import assert_type

import graft
from graft import AsyncRun, Context, Retry, Run

app = graft.App("mail")


@app.task(queue="mail", retry=Retry(5))
def send(user_id: int, subject: str = "") -> str:
    return subject


@app.task
async def count(ctx: Context, *names: str, **limits: int) -> int:
    return len(names)


@app.flow
async def welcome(user_id: int) -> bool:
    assert_type(await send(user_id), str)
    assert_type(await send.using(timeout="5s")(user_id), str)
    assert_type(await send.aenqueue(user_id), AsyncRun[str])
    return True


async def correct() -> None:
    assert_type(send.enqueue(7, subject="Welcome"), Run[str])
    assert_type(await send.using(delay="1h", tenant="acme", priority=1).aenqueue(7), AsyncRun[str])
    assert_type(count.enqueue("a", "b", queue=1).result(), int)
    assert_type(welcome.using(id="welcome-7").enqueue(7), Run[bool])
    assert_type(send.enqueue_many(send.prepare(user, "Hi") for user in (7, 8)), list[Run[str]])
    assert_type(await send.using(priority=1).aenqueue_many([send.using(id="a").prepare(7)]), list[AsyncRun[str]])
    assert_type(count.prepare("a", queue=1), graft.PreparedCall[int])
    graft.get_run("send-7", send)


async def mistakes() -> None:
    send.enqueue("7")  # type: ignore[arg-type]
    send.enqueue()  # type: ignore[call-arg]
    send.enqueue(7, delay="1h")  # type: ignore[call-arg]
    send.enqueue(7, timeout="1h")  # type: ignore[call-arg]
    await send.using(delay="1h").aenqueue(7, subjetc="Tips")  # type: ignore[call-arg]
    send.using(dealy="1h")  # type: ignore[call-arg]
    count.enqueue(1)  # type: ignore[call-overload]
    send.prepare("7")  # type: ignore[arg-type]
    send.enqueue_many([(7, "Hi")])  # type: ignore[list-item]
    send.enqueue_many([welcome.prepare(7)])  # type: ignore[list-item]
    welcome.enqueue("7")  # type: ignore[arg-type]
