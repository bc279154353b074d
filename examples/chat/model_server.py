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


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        messages = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["messages"]
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        for delta in self.deltas(messages):
            self.send_chunk(delta, None)
        self.send_chunk({}, "stop")
        self.wfile.write(b"data: [DONE]\n\n")

    def deltas(self, messages):
        return deltas_for(messages)

    def send_chunk(self, delta, finish_reason):
        choice = {"index": 0, "delta": {"role": "assistant", **delta}, "finish_reason": finish_reason}
        chunk = {"id": "chat", "object": "chat.completion.chunk", "created": 1, "model": "scripted"}
        self.wfile.write(f"data: {json.dumps(chunk | {'choices': [choice]})}\n\n".encode())


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
