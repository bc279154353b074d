"""Static typing contract for apps, checked but never run."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import assert_type

import graft

app = graft.App("shop", release="1", drain="30s")


@app.flow
async def order(count: int) -> str:
    return str(count)


@app.flow(timeout="1h")
async def refund(count: int) -> int:
    return count


@app.around_step
@contextmanager
def traced(ctx: graft.Context) -> Iterator[None]:
    yield


async def use() -> None:
    async with app as entered:
        assert_type(entered, graft.App)
        assert_type(await graft.arun(order, {"count": 1}), str)
    with app.testing():
        assert_type(graft.run(refund, {"count": 1}), int)
    async with app.testing(record=True):
        assert_type(app.enqueued()[0].name, str)
        assert_type((await app.aenqueued())[0].queue, str | None)
    graft.App("shop", max_steps="many")  # type: ignore[arg-type]
