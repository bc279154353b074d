"""Published state, requests and streams over HTTP."""

import json

import pytest
from attrs import evolve

from graft.api.deployed_flows import package_flow
from graft.use_cases.flows.loading import compile_flow
from tests.support.web_api import as_user

FLOW = """\
import graft

@graft.task
def speak(ctx, text: str) -> None:
    for word in text.split(" "):
        ctx.emit(word)

@graft.flow
async def talk():
    graft.publish(topic=await graft.signal("topic"))
    async for request in graft.requests("say", str):
        if not request.data:
            await request.reject("say something")
        elif request.data == "bye":
            return
        else:
            await speak(request.data)
            await request.reply(request.data.upper())
"""


@pytest.fixture
async def deployed(api):
    (api.base / "web_talk.py").write_text(FLOW)
    request, _ = package_flow(compile_flow(str(api.base / "web_talk.py")), bundle=False)
    await api.service.deploy(evolve(request, source=""))
    return api


async def say(api, data, headers=None, **body):
    response = await api.post("/runs/r/request", json={"name": "say", "data": data, **body}, headers=headers)
    return response.status_code, response.json().get("value", response.json().get("code"))


def events(response):
    blocks = [dict(line.split(": ", 1) for line in block.splitlines()) for block in response.text.split("\n\n")]
    return [(b["event"], b.get("id"), json.loads(b["data"]).get("data")) for b in blocks if "event" in b]


@pytest.mark.slow
async def test_a_conversation(deployed):
    api, start, text = deployed, {"flow": "talk"}, "a\n\nevent:end b"
    assert await say(api, text) == (404, "unknown_run")
    assert await say(api, text, id="1", wait=0, start=start) == (504, "reply_pending")
    await api.post_ok("/runs/r/signal", name="topic", data="tea", start=start)
    assert await say(api, text, id="1") == (200, text.upper())
    state = await api.read("/runs/r/state", after=0, wait=30)
    assert state == {"fields": {"topic": "tea"}, "version": 1, "is_finished": False, "is_behind": False}
    assert await say(api, "other", id="1") == (409, "conflict")
    assert await say(api, 7) == (400, "invalid_request")
    assert await say(api, "hi", as_user("vic", "viewer")) == (403, "forbidden")
    for _ in range(2):
        assert await say(api, "", {"Idempotency-Key": "k"}) == (422, "request_rejected")
    assert await say(api, "bye") == (409, "conflict")
    await api.engine.wait_end("r")
    assert len((await api.service.get("r")).steps) == 6  # the function, the signal, three requests and one task

    expected = [("chunk", "1", "a\n\nevent:end"), ("chunk", "2", "b"), ("end", None, None)]
    assert events(await api.get("/runs/r/chunks", headers=as_user("vic", "viewer"))) == expected
    assert events(await api.get("/runs/r/chunks", headers={"Last-Event-ID": "1"})) == expected[1:]
    assert events(await api.get("/runs/r/chunks", params={"last": 1})) == expected[1:]
    assert events(await api.get("/runs/r/chunks", params={"last": 9})) == expected
    assert (await api.get("/runs/r/chunks", headers={"Last-Event-ID": "x"})).status_code == 400
    assert (await api.get("/runs/r/chunks", params={"after": 3})).status_code == 409
    for route in ("state", "chunks"):
        assert (await api.get(f"/runs/r/{route}", params={"namespace": "other"})).status_code == 404
