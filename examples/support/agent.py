# /// script
# dependencies = ["openai"]
# ///
"""A support agent that looks up orders freely, but needs an approval to refund one."""

import json

from openai import AsyncOpenAI

from graft import Retry, StepRejected, approval, flow, task

ORDERS = {"A17": {"item": "kettle", "cents": 3490}}
ARGUMENTS = {"type": "object", "properties": {"order": {"type": "string"}}, "required": ["order"]}
TOOLS: list = [
    {"type": "function", "function": {"name": name, "parameters": ARGUMENTS}} for name in ("look_up", "refund")
]


@task(timeout="2m", retry=Retry(3))
async def ask(model: str, messages: list) -> dict:
    async with AsyncOpenAI() as client:
        completion = await client.chat.completions.create(model=model, messages=messages, tools=TOOLS)
    return completion.choices[0].message.model_dump(exclude_none=True)


@task
def look_up(order: str) -> dict:
    return ORDERS[order]


@task(effect="once")
def refund(order: str) -> dict:
    print("refunding", order)
    return {"refunded": ORDERS[order]["cents"]}


async def use_tool(name: str, order: str) -> dict:
    try:
        if name == "look_up":
            return await look_up(order)
        await approval(f"Refund {order}?", timeout="2d")
        return await refund(order)
    except KeyError:
        return {"error": "no such order"}
    except StepRejected, TimeoutError:
        return {"refused": True}


@flow(sim={"setup": "simulation:set_up", "http": {"http://model.test": {"model": "simulation:ScriptedModel"}}})
async def support(question: str = "Order A17 arrived broken. Can I have my money back?", model: str = "scripted"):
    messages = [{"role": "user", "content": question}]
    while (reply := await ask(model, messages)).get("tool_calls"):
        messages.append(reply)
        for call in reply["tool_calls"]:
            result = await use_tool(call["function"]["name"], json.loads(call["function"]["arguments"])["order"])
            messages.append({"role": "tool", "tool_call_id": call["id"], "content": json.dumps(result)})
    return reply["content"]
