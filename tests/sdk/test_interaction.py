"""Published state, requests and streams through the library's handles, with a real engine process."""

import asyncio

import pytest

import graft
from graft.errors import RunConflict, UnknownRun, UsageError

pytestmark = pytest.mark.slow

CHAT = """\
import graft
from graft import flow, task

@task(executor="process")
def speak(ctx, text: str) -> int:
    for word in text.split():
        ctx.emit(word)
    return len(text.split())

@flow
async def chat(user: str = "ann"):
    graft.publish(user=user, words=(words := 0))
    async for request in graft.requests("say", str):
        if request.data == "bye":
            return await graft.signal("tip")
        if not request.data:
            await request.reject("say something")
            continue
        words += await speak(request.data)
        graft.publish(words=words)
        await request.reply({"words": words})
"""

REFUND = """\
import graft

@graft.flow
async def refund():
    await graft.approval("review", "Refund it?")
    await graft.sleep(0.3)
    try:
        await graft.approval("audit", "Was that right?")
    except graft.Rejected:
        return "rejected"
"""


@pytest.fixture
def chat(tmp_path, monkeypatch):
    (tmp_path / "chat.py").write_text(CHAT)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GRAFT_DATA", str(tmp_path / "data"))
    yield "chat.py"
    graft.shutdown()


@pytest.mark.release
def test_a_conversation_continues_in_another_engine(chat):
    for _ in range(2):
        assert graft.request_with_start(chat, "say", "hello there", id="c", request_id="first") == {"words": 2}
    with pytest.raises(RunConflict, match="different params"):
        graft.signal_with_start(chat, "tip", 1, id="c", params={"user": "bob"})
    run = graft.signal_with_start(chat, "tip", 5, id="c")
    state = run.state()
    assert (state, state.is_finished) == ({"user": "ann", "words": 2}, False)
    with pytest.raises(TimeoutError):
        run.state(after=state.version, timeout=0)
    with pytest.raises(TimeoutError, match="with the id 'lost'"):
        run.request("unknown", id="lost", timeout=0)
    with pytest.raises(graft.RequestRejected, match="say something"):
        run.request("say", "")
    with pytest.raises(UsageError, match="invalid data for request say"):
        run.request("say", 7)
    assert [item.data for item in run.stream(follow=False)] == ["hello", "there"]
    graft.shutdown()

    async def converse():
        run = await graft.aget_run("c")
        changed, reply = await asyncio.gather(run.state(after=state.version), run.request("say", "again"))
        assert (changed["words"], reply) == (3, {"words": 3})
        with pytest.raises(RunConflict, match="without replying"):
            await graft.arequest_with_start(chat, "say", "bye", id="c")
        return [item async for item in run.stream(after=1)]

    assert asyncio.run(converse()) == [
        graft.StreamItem(2, "chunk", "speak", 1, "there"),
        graft.StreamItem(3, "chunk", "speak-2", 1, "again"),
    ]
    assert run.result() == 5


def test_an_answer_waits_for_the_flow_to_reach_its_step(chat, tmp_path):
    (tmp_path / "refund.py").write_text(REFUND)
    run = graft.start("refund.py")
    with pytest.raises(UnknownRun, match="has no step reveiw"):
        run.approve("reveiw")
    run.approve("review")
    run.reject("audit")
    assert run.result() == "rejected"
