# /// script
# dependencies = ["openai"]
# ///
"""A support agent that looks up orders freely, but needs an approval to refund one."""

import json
from pathlib import Path

from openai import AsyncOpenAI

from graft import approval, flow, scope, task, template

ORDERS = {"A17": {"item": "kettle", "cents": 3490}}
ARGUMENTS = {"type": "object", "properties": {"order": {"type": "string"}}, "required": ["order"]}
TOOLS: list = [
    {"type": "function", "function": {"name": name, "parameters": ARGUMENTS}} for name in ("look_up", "refund")
]


@task(timeout="2m", retry={"attempts": 3})
async def ask(model: str, messages: list) -> tuple[dict, list[dict], list[str]]:
    """Return the model's reply, its tool calls, and the arguments of the refunds among them."""
    async with AsyncOpenAI() as client:
        completion = await client.chat.completions.create(model=model, messages=messages, tools=TOOLS)
    reply = completion.choices[0].message.model_dump(exclude_none=True)
    calls = reply.get("tool_calls", [])
    return reply, calls, [call["function"]["arguments"] for call in calls if call["function"]["name"] == "refund"]


@task(effect="once")
def run_tool(call: dict) -> dict:
    order = json.loads(call["function"]["arguments"])["order"]
    result = ORDERS.get(order, {"error": "no such order"})
    if call["function"]["name"] == "refund" and order in ORDERS:
        out = Path(__file__).with_name("out")
        out.mkdir(exist_ok=True)
        with (out / "refunds").open("a") as ledger:
            print(order, result["cents"], file=ledger)
        result = {"refunded": result["cents"]}
    return {"role": "tool", "tool_call_id": call["id"], "content": json.dumps(result)}


@flow
def support(question: str = "Order A17 arrived broken. Can I have my money back?", model: str = "scripted"):
    with scope("turn", carry={"messages": [{"role": "user", "content": question}]}) as turn:
        reply, calls, refunds = ask(model, turn.messages)
        review = approval("review", template("Refund {}?", refunds), timeout="2d").when(refunds != [])
        turn.messages += [reply]
        turn.messages += run_tool.map(calls, join="all_done").after(review)
    turn.repeat(until=calls == [], max=10)
    return {"answer": reply["content"]}
