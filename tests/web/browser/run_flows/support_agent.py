"""An agent with a scripted model, which writes markup and asks for an approval."""

from pydantic_ai import Agent
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel

from graft import approval, flow
from graft.pydantic_ai import GraftDurability

MARKUP = (
    "<img src=x onerror=alert(1)> <b>bold</b> [link](http://localhost/a) ![image](http://localhost/b) \u202egnp.exe"
)
RESPONSES = [
    [TextPart("Let me look up that order."), ToolCallPart("look_up", {"order": "A17"})],
    [TextPart(MARKUP), ToolCallPart("refund", {"order": "A17", "note": MARKUP})],
    [TextPart("I have refunded order A17.")],
]


def respond(messages, info):
    return ModelResponse(RESPONSES[len(messages) // 2])


agent = Agent(FunctionModel(respond), name="helper", capabilities=[GraftDurability()])


@agent.tool_plain
def look_up(order: str) -> dict:
    return {"item": "kettle", "cents": 3490}


@agent.tool_plain(durable=False)
async def refund(order: str, note: str) -> str:
    await approval(f"Refund order {order}?", name="review")
    return "3490 cents were paid back"


@flow
async def support(question: str = "Order A17 arrived broken. Can I have my money back?") -> str:
    return (await agent.run(question)).output
