"""A conversation with a support agent, as one run. Each model call and each tool call is a step."""

from pydantic_ai import Agent, ModelMessage

import graft
from graft import Retry, approval, task
from graft.pydantic_ai import GraftDurability

app = graft.App("chat", retention={"age": "30d"})

ORDERS = {"A17": {"item": "kettle", "cents": 3490}}

durability = GraftDurability(stream=True, model_options={"retry": Retry(3), "timeout": "2m"})
agent = Agent("openai-chat:scripted", name="support", capabilities=[durability], defer_model_check=True)


@task(effect="once")
def pay_back(order: str) -> str:
    print("refunding", order)
    return f"refunded {ORDERS[order]['cents']} cents"


@agent.tool_plain
def look_up(order: str) -> dict:
    """Return the item and the price of an order."""
    print("looking up", order)
    return ORDERS.get(order, {"error": "no such order"})


@agent.tool_plain(durable=False)  # it runs in the flow, so it can wait for days without a process
async def refund(order: str) -> str:
    """Refund an order, if a reviewer agrees."""
    graft.publish(question=f"Refund {order}?")
    try:
        await approval(f"Refund {order}?", name="review", timeout="3d")
    except graft.StepRejected, TimeoutError:
        return "declined"
    finally:
        graft.publish(question=None)
    return await pay_back(order)


SIMULATION = {
    "params": {"max_turns": 1},
    "mock": {"say": {"returns": "Refund A17, please."}},
    "http": {"http://model.test": {"app": "simulation:model"}},
}


@app.flow(on_error="park", sim=SIMULATION)
async def conversation(max_turns: int = 1000) -> None:
    history: list[ModelMessage] = []
    messages = graft.requests("say", str)
    for _ in range(max_turns):
        message = None
        with graft.move_on_after("30d"):
            message = await anext(messages)
        if message is None:
            return
        result = await agent.run(message.data, message_history=history)
        history = result.all_messages()
        await message.reply(result.output)
