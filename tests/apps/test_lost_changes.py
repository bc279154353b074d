"""A step that changes its flow's variables warns, because a replay would not repeat the change."""

import threading
from dataclasses import dataclass, field

from pydantic import BaseModel
from pydantic_ai import Agent, RunContext
from pydantic_ai.models.test import TestModel

import graft
from graft.pydantic_ai import GraftDurability


class Customer(BaseModel):
    is_verified: bool = False


@dataclass(slots=True)
class Session:
    customer: Customer = field(default_factory=Customer)
    cart: list = field(default_factory=list)
    client: threading.Event = field(default_factory=threading.Event)
    _memo: dict = field(default_factory=dict)


def test_an_app_logs_the_changes_that_a_replay_would_lose(project, caplog):
    app = graft.App("shop", data=project.data, release="r1")
    agent = Agent(TestModel(), name="clerk", deps_type=Session, capabilities=[GraftDurability()])

    @agent.tool
    def verify(ctx: RunContext[Session]) -> str:
        ctx.deps.customer.is_verified = True
        return "verified"

    @app.flow
    async def order():
        session = Session()
        session.cart.append(session)
        total = 0

        async def count():
            nonlocal total
            total += 1

        def look_up():
            session.client.set()
            session._memo["mug"] = 5

        await agent.run("a mug", deps=session)
        await graft.step("add", lambda: session.cart.append("mug"))
        await graft.step("count", count)
        await graft.step("look_up", look_up)

    with app:
        graft.run(order, id="r")
    warnings = [record.getMessage() for record in caplog.records if record.name == "graft.app"]
    assert [warning.partition(" changed while")[0] for warning in warnings] == [
        "The step verify of run r has a warning: `ctx.deps`",
        "The step add of run r has a warning: `session`",
        "The step count of run r has a warning: `total`",
    ]
