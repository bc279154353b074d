"""Exactly-once firing on three real members, when the leader is killed in the middle of a burst."""

import json
import random
from collections import Counter
from contextlib import suppress
from urllib.parse import urlsplit

import pytest
import trio

from graft.api.deployments import Deploy
from graft_dsl import compile_text
from tests.support.triggers import ECHO
from tests.support.waiting import until
from tests.support.web_cluster import web_cluster

pytestmark = pytest.mark.slow

SECRET = "0123456789abcdef"
FILES, KILL_AFTER = 20, 40
RULES = {
    "hook": "webhook = 'token'\nsecret = 'HOOK'\nparams.text = '${ trigger.body }'",
    "files": "file = '*.csv'\nsettle = '0s'\nparams.text = '${ trigger.name }'",
    "after": "flow = 'hook'\nparams.text = '${ trigger.outputs.text }'",
}


@pytest.fixture
def cluster(tmp_path):
    with web_cluster(tmp_path) as members:
        yield members


async def deliver(url, id):
    """Send a delivery on its own connection, and return the acknowledgement, if any. A pooled client is too slow."""
    address, response = urlsplit(url), b""
    request = (
        f"POST /api/v1/flows/hook/triggers/webhook HTTP/1.1\r\nHost: {address.netloc}\r\nConnection: close\r\n"
        f"Authorization: Bearer {SECRET}\r\nIdempotency-Key: {id}\r\nContent-Length: {len(id)}\r\n\r\n{id}"
    )
    with suppress(OSError, trio.BrokenResourceError):
        async with await trio.open_tcp_stream(address.hostname, address.port) as stream:
            await stream.send_all(request.encode())
            response = b"".join([chunk async for chunk in stream])
    head, _, body = response.partition(b"\r\n\r\n")
    assert head[9:12] in (b"", b"200", b"429", b"503"), response
    return json.loads(body) if head[9:12] == b"200" and body else None


async def texts_by_run(client, flow):
    runs = await client.list(name=flow)
    return {run.run_id: (await client.get(run.run_id, brief=True)).params["text"] for run in runs}


@pytest.mark.parametrize(("deliveries", "distinct"), [(120, 40), pytest.param(500, 150, marks=pytest.mark.release)])
async def test_each_event_starts_one_run(cluster, tmp_path, deliveries, distinct):
    (tmp_path / "hook.key").write_text(SECRET)
    async with cluster.client() as client:
        for name, rule in RULES.items():
            text = f"graft = 1\nname = '{name}'\nsecrets.HOOK.file = 'hook.key'\n{ECHO}[[triggers]]\n{rule}"
            flow = compile_text(text, filename="flow.toml", base=tmp_path)
            await client.deploy(Deploy(flow.plan, str(tmp_path), triggers=flow.triggers))
        (tmp_path / "0.csv").touch()
        await until(lambda: client.list(name="files"))
    rng, ids, acknowledged = random.Random(1), [f"id{number}" for number in range(distinct)], []
    burst = rng.sample(ids + rng.choices(ids, k=deliveries - distinct), deliveries)
    leader = await cluster.leader()

    async def send(member, id):
        if response := await deliver(cluster.urls[member], id):
            acknowledged.append((id, response))
            if len(acknowledged) < FILES:
                (tmp_path / f"{len(acknowledged)}.csv").touch()
            if len(acknowledged) == KILL_AFTER:
                cluster.kill(leader)

    while burst:  # an acknowledged id is never sent again, so losing its run would show
        async with trio.open_nursery() as nursery:
            for id in burst:
                nursery.start_soon(send, rng.choice(sorted(cluster.processes)), id)
        burst = sorted(set(ids) - {id for id, _ in acknowledged})
        await cluster.leader()

    async def is_complete():
        if (await client.deployment("after")).triggers[0].pending:
            return False
        return len(await client.list(name="after")) >= distinct and len(await client.list(name="files")) >= FILES

    async with cluster.client() as client:
        await until(is_complete, 120)
        started, files, followers = [await texts_by_run(client, flow) for flow in RULES]
        [trigger] = (await client.deployment("after")).triggers
    assert leader not in cluster.processes
    assert sorted(started.values()) == sorted(followers.values()) == sorted(ids)
    assert all(started[response["run_id"]] == id for id, response in acknowledged)
    assert max(Counter(id for id, response in acknowledged if response["outcome"] == "started").values()) == 1
    assert sorted(files.values()) == sorted(f"{number}.csv" for number in range(FILES))
    assert (trigger.pending, len(trigger.firings)) == (0, 20)
