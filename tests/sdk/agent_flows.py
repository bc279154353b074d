"""An agent loop whose history outgrows the inline limit. Its asyncio tasks report every call to a server."""

import asyncio
from datetime import date, timedelta

from pydantic import BaseModel

from graft import approval, fail, flow, index, scope, task


class Message(BaseModel):
    text: str
    day: date | None = None


async def request(port, line):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(f"{line}\n".encode())
        await reader.readexactly(2)
    finally:
        writer.close()


@task(retry={"attempts": 3})
async def think(port: int, history: list[Message], day: date) -> tuple[Message, list[int], bool]:
    await request(port, f"think {len(history)} {history[-1].text[:2]}")
    return Message(text="x" * 600_000, day=day), [1, 2], len(history) > 6


@task(cache="1h")
async def tool(number: int, port: int) -> Message:
    await request(port, f"tool {number}")
    return Message(text=f"t{number}")


@task
async def retract(port: int, history: list[Message]) -> None:
    await request(port, f"undo {len(history)}")


@flow
def agent(port: int, abort: bool = False):
    with scope("turn", carry={"history": [Message(text="hi")], "day": date(2026, 2, 27)}) as turn:
        reply, calls, done = think(port, turn.history, turn.day).undo(retract, port, turn.history)
        turn.history += [reply]
        turn.history += tool.map(calls, port)
        turn.day += timedelta(days=1)
        approval("review", "Continue?").after(reply).when((index < 2) & ~abort)
    turn.repeat(until=done, max=5)
    fail("aborted").after(turn).when(abort)
    return turn.history, reply.day.month
