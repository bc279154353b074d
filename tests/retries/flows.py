"""The app under test: flows that interpret a program, and tasks that act on the oracle's world."""

from __future__ import annotations

import asyncio

import trio

import graft
from tests.promises.tasks import current_worker

# The durations are few, so that results often arrive just as their steps are cancelled.
SECONDS = (0, 0, 1, 2)
DEADLINE_SECONDS = 2

app = graft.App("shop", release="r1")


class Declined(Exception):
    pass


class Outage(Exception):
    pass


def world():
    return current_worker.get().ledger


async def act(ctx, number, *, is_once):
    rng = world().rng
    with trio.CancelScope(shield=rng.random() < 0.5):
        await trio.sleep(rng.choice(SECONDS))
        receipt = world().apply(ctx.idempotency_key, number, is_once=is_once)
        await trio.sleep(rng.choice(SECONDS))
    return receipt


async def find(ctx, number):
    return world().look_up(ctx.idempotency_key, number) or False


@graft.task(effect="idempotent")
async def idempotent(ctx, number):
    return await act(ctx, number, is_once=False)


@graft.task(effect="once")
async def once(ctx, number):
    return await act(ctx, number, is_once=True)


@graft.task(effect="once", check=find, check_delay="0s")
async def checked(ctx, number):
    return await act(ctx, number, is_once=True)


@graft.task
async def revert(ctx):
    world().undo(ctx.undoes_key)


@graft.task
async def outage(number):
    await trio.sleep(world().rng.choice(SECONDS))
    if number not in world().repaired:
        world().outages_seen.add(number)
        world().note(f"{number} fails")
        raise Outage
    return "up"


TASKS = {"idempotent": idempotent, "once": once, "checked": checked}


async def interpret(block, held):
    """Run a block, and put each result in `held` under the number of its statement."""
    for kind, number, *parts in block:
        match kind:
            case "act":
                step = TASKS[parts[0]](number)
                held[str(number)] = await (step.undo(revert) if parts[1] else step)
            case "outage":
                held[str(number)] = await outage(number)
            case "signal" | "decision":
                held[str(number)] = await graft.signal(kind)
                if held[str(number)] == "declined":
                    raise Declined
            case "request":
                request = await anext(graft.requests(kind))
                held[str(number)] = request.data
                await request.reply(request.data)
            case "flow":
                held.update(await part(parts[0]))
            case "child":
                held.update(await graft.arun(order, {"program": parts[0]}))
            case _:
                await interpret_scope(kind, parts, held)
    return held


async def interpret_scope(kind, blocks, held):
    async def compete(block, held):
        await interpret(block, held)
        nursery.cancel_scope.cancel()

    match kind:
        case "shield":
            with graft.CancelScope(shield=True):
                await interpret(blocks[0], held)
        case "deadline":
            with graft.move_on_after(DEADLINE_SECONDS):
                await interpret(blocks[0], held)
        case "gather":
            await asyncio.gather(*(interpret(block, held) for block in blocks))
        case "task group":
            async with asyncio.TaskGroup() as group:
                for block in blocks:
                    group.create_task(interpret(block, held))
        case _:
            async with graft.open_nursery() as nursery:
                for block in blocks:
                    nursery.start_soon(compete if kind == "race" else interpret, block, held)


@graft.flow
async def part(program):
    return await interpret(program, {})


@app.flow
async def order(program):
    return await interpret(program, {})


@app.flow(on_error="park", fail_on=[Declined])
async def entity(program):
    return await interpret(program, {})
