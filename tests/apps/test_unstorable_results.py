"""A retry does not repeat a task whose work is done, only because its result cannot be stored."""

import pytest

import graft
from tests.apps.attached import finished, open_standalone, open_workers
from tests.support.waiting import until

app = graft.App("post")
calls = []

RESULTS = {"object": object(), "text": "text"}
RETRY = graft.Retry(3, initial="1ms")


def send(result):
    calls.append(result)
    return RESULTS[result]


@app.task(retry=RETRY)
def notify(result: str):
    return send(result)


@app.task(retry=graft.Retry(3, initial="1ms", on=["output_schema"]))
def insist(result: str):
    return send(result)


@app.task(retry=RETRY, returns="int")
def count(result: str):
    return send(result)


@app.flow
async def awaited(result: str):
    await notify(result)


@pytest.mark.parametrize(
    ("flow", "result", "attempts"),
    [("notify", "object", 1), ("awaited", "object", 1), ("insist", "object", 3), ("count", "text", 3)],
)
async def test_only_a_mismatch_or_a_named_error_is_retried(tmp_path, flow, result, attempts):
    calls.clear()
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect())
        run_id = await member.client.start_flow(flow, {"result": result})
        run = await until(lambda: finished(member.client, run_id))
    assert (run.status, len(calls)) == ("failed", attempts)
