"""A retry does not repeat a task whose work is done, only because its result cannot be stored."""

import pytest

import graft
from graft.errors import StorageError
from tests.apps.attached import finished, open_standalone, open_workers
from tests.support.waiting import until

app = graft.App("post")
calls = []

RESULTS = {"object": object(), "text": "text", "large": "x" * (2 << 20)}
RETRY = graft.Retry(3, initial="1ms")


def send(result):
    calls.append(result)
    return RESULTS[result]


@app.task(retry=RETRY)
def notify(result: str):
    return send(result)


@app.task(retry=graft.Retry(3, initial="1ms", on=["*", "output_schema"]))
def insist(result: str):
    return send(result)


@app.task(retry=RETRY, returns="int")
def count(result: str):
    return send(result)


@app.task(retry=graft.Retry(3, initial="1ms", on=[OSError]))
def choose(result: str):
    return send(result)


@app.flow
async def awaited(result: str):
    await notify(result)


@pytest.mark.parametrize(
    ("flow", "result", "attempts", "has_hint"),
    [
        ("notify", "object", 1, True),
        ("awaited", "object", 1, True),
        ("choose", "object", 1, False),
        ("insist", "object", 3, False),
        ("count", "text", 3, False),
    ],
)
async def test_only_a_mismatch_or_a_named_error_is_retried(tmp_path, flow, result, attempts, has_hint):
    calls.clear()
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect())
        run_id = await member.client.start_flow(flow, {"result": result})
        run = await until(lambda: finished(member.client, run_id))
    assert (run.status, len(calls)) == ("failed", attempts)
    errors = "".join(step.error.detail for step in run.steps if step.error)
    assert ('`on = ["*", "output_schema"]`' in errors) == has_hint


async def test_a_full_disk_of_the_member_is_retried(tmp_path, monkeypatch):
    calls.clear()
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        blobs = member.engine.host.environment.blobs
        create = type(blobs).create

        def create_unless_full(self):
            if self is blobs and len(calls) == 1:
                raise StorageError("no space left on device")
            return create(self)

        monkeypatch.setattr(type(blobs), "create", create_unless_full)
        await workers.start(member.connect())
        run_id = await member.client.start_flow("notify", {"result": "large"})
        run = await until(lambda: finished(member.client, run_id))
    assert (run.status, len(calls)) == ("succeeded", 2), run.error
