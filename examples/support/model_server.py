"""A scripted stand-in for a language model, which serves OpenAI's chat completions API on loopback."""

import json
import re
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def reply_to(messages):
    """Look up the order that the first message names, refund it, and then answer."""
    order = re.search(r"\b[A-Z]\d+\b", messages[0]["content"])
    result = json.loads(messages[-1]["content"]) if messages[-1]["role"] == "tool" else {}
    if "refused" in result:
        return {"content": "I cannot refund that order."}
    if order is None or "error" in result:
        return {"content": "I cannot find that order."}
    if "refunded" in result:
        return {"content": f"I have refunded {result['refunded']} cents for order {order[0]}."}
    function = {"name": "refund" if result else "look_up", "arguments": json.dumps({"order": order[0]})}
    return {"tool_calls": [{"id": f"call_{len(messages)}", "type": "function", "function": function}]}


def completion_for(request):
    message = {"role": "assistant", **reply_to(request["messages"])}
    choice = {"index": 0, "message": message, "finish_reason": "stop" if "content" in message else "tool_calls"}
    return {"id": "chat", "object": "chat.completion", "created": 0, "model": request["model"], "choices": [choice]}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(completion_for(request)).encode())


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
