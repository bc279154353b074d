"""`graft request`, `state` and `stream`, on an encrypted directory and on its backup."""

import base64
import json
import os
from pathlib import Path

import pytest

FLOW = """\
import graft

@graft.task(retry=graft.Retry(2, initial="1ms"))
def speak(ctx, text: str) -> None:
    ctx.emit(text)
    ctx.emit("!")
    assert ctx.attempt == 2
    ctx.emit({"done": True})

@graft.flow
async def talk(greeting: str):
    graft.publish(confidential_name=await graft.signal("name"))
    async for request in graft.requests("say", str):
        if request.data:
            await speak(f"{greeting} {request.data}")
            await request.reply(len(request.data))
        else:
            await request.reject("say something")
"""


@pytest.mark.release
@pytest.mark.slow
def test_a_conversation_is_encrypted_and_restored(graft, write, monkeypatch):
    monkeypatch.setenv("GRAFT_ENCRYPTION__KEY", base64.b64encode(os.urandom(32)).decode())
    write("cli_talk.py", FLOW)
    assert graft("deploy", "cli_talk.py").code == 0
    waiting = graft("signal", "r", "name", '"Ann"', "--start", "talk", "--params", '{"greeting": "hi"}')
    assert (waiting.code, "graft request r say" in waiting.err) == (3, True)
    assert graft("request", "r", "say", '"confidential"', "--id", "1")[:2] == (0, "12\n")
    for arguments, code, problem in [
        (['""'], 1, "say something"),
        (["7"], 2, "invalid data for request say"),
        (["{"], 2, "the request payload is not JSON"),
        (['"x"', "--params", "{}"], 2, "--params requires --start"),
        (['"x"', "--start", "talk", "--params", '{"greeting": "yo"}'], 2, "different params"),
    ]:
        result = graft("request", "r", "say", *arguments)
        assert (result.code, result.out, problem in result.err) == (code, "", True), result
    files = [path for path in Path(".graft").rglob("*") if path.is_file()]
    assert [path for path in files if b"hi confidential" in path.read_bytes()] == []

    assert [graft(*command).code for command in (["backup", "b"], ["restore", "b", "copy"], ["doctor"])] == [0, 0, 0]
    assert json.loads(graft("state", "r", "--data", "copy").out) == {"confidential_name": "Ann"}
    stream = graft("stream", "r", "--data", "copy")
    assert stream.out == 'hi confidential!\nhi confidential!\n{"done":true}\n'
    assert "speak runs again" in stream.err
    items = map(json.loads, graft("stream", "r", "--data", "copy", "--after", "2", "--json").out.splitlines())
    assert [(item["offset"], item["kind"]) for item in items] == [(3, "reset"), *((n, "chunk") for n in (4, 5, 6))]
    assert "no process is running r" in graft("state", "r", "--after", "1").err
