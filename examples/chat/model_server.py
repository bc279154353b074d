"""A scripted stand-in for a language model, which streams OpenAI's chat completions on loopback."""

import json
import re
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def deltas_for(messages):
    """Look up the order that the user names, refund it, and then answer word by word."""
    turn = max(index for index, message in enumerate(messages) if message["role"] == "user")
    order = re.search(r"\b[A-Z]\d+\b", messages[turn]["content"])
    results = [message["content"] for message in messages[turn:] if message["role"] == "tool"]
    if order is None or "error" in "".join(results):
        text = "Which order do you mean?"
    elif len(results) < 2:
        function = {"name": "refund" if results else "look_up", "arguments": json.dumps({"order": order[0]})}
        return [{"tool_calls": [{"index": 0, "id": f"call_{len(messages)}", "type": "function", "function": function}]}]
    else:
        text = "I cannot refund that order." if results[1] == "declined" else f"I have {results[1]} for {order[0]}."
    return [{"content": word} for word in re.findall(r"\s*\S+", text)]


def events_for(deltas):
    """Yield the server-sent events of a completion."""
    for delta in deltas:
        yield event_for(delta, None)
    yield event_for({}, "stop")
    yield "data: [DONE]\n\n"


def event_for(delta, finish_reason):
    choice = {"index": 0, "delta": {"role": "assistant", **delta}, "finish_reason": finish_reason}
    chunk = {"id": "chat", "object": "chat.completion.chunk", "created": 1, "model": "scripted"}
    return f"data: {json.dumps(chunk | {'choices': [choice]})}\n\n"


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        messages = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["messages"]
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        for event in events_for(self.deltas(messages)):
            self.wfile.write(event.encode())

    def deltas(self, messages):
        return deltas_for(messages)


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
