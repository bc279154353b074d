"""Repeated requests with an Idempotency-Key."""

import pytest
import trio

from graft.api.access import Receipt
from graft.engine.registries import receipts
from graft.errors import NoQuorum
from graft.service.local import LocalService
from tests.support.web_api import as_user, open_api

KEY = {"Idempotency-Key": "k"}
FAILING = "[nodes.a]\nfail = 'no'\n"
SCHEDULED = "[[schedules]]\nevery = '1d'\noverlap = 'queue'\n[nodes.a]\nvalue = 1\n"


@pytest.fixture
def lost_responses(monkeypatch):
    """Fail between each operation and the storage of its response, as a crash would."""
    save = LocalService.save_receipt

    async def claim_only(self, key, receipt, **options):
        if receipt.response:
            raise NoQuorum("no quorum")
        return await save(self, key, receipt, **options)

    monkeypatch.setattr(LocalService, "save_receipt", claim_only)


async def test_a_response_is_replayed_after_a_restart_and_the_deletion_of_its_run(tmp_path):
    async with open_api(tmp_path) as api:
        await api.schedule(SCHEDULED)
        first = await api.post("/schedules/f/trigger", headers=KEY)
        await api.engine.wait_end(first.json()["run_id"])
        await api.service.remove(api.engine.run_ids())
    async with open_api(tmp_path) as api:
        second = await api.post("/schedules/f/trigger", headers=KEY)
        assert (second.status_code, second.json(), second.headers["idempotency-replayed"]) == (
            201,
            first.json(),
            "true",
        )
        assert api.engine.run_ids() == []


async def test_a_key_belongs_to_one_request_of_one_caller(api):
    assert (await api.post("/runs/r/retry", headers=KEY)).status_code == 404  # which releases the key
    await api.run(FAILING)
    for headers, generation in ((KEY, 2), (KEY, 2), (KEY | as_user("bob", "author"), 3)):
        assert (await api.post("/runs/r/retry", headers=headers)).status_code == 204
        assert (await api.engine.wait("r")).generation == generation
    for path, body in (("r/retry", {"reason": "other"}), ("s/retry", None), ("r/cancel", None)):
        assert (await api.post(f"/runs/{path}", json=body, headers=KEY)).json()["code"] == "idempotency_key_reused"


async def test_callers_of_one_connection_have_separate_keys(api, monkeypatch):
    monkeypatch.setattr(LocalService, "for_caller", lambda service, *_: service)  # as in `graft ui`
    await api.schedule(SCHEDULED)
    for user in ("ann", "bob"):
        await api.post("/schedules/f/trigger", headers=KEY | as_user(user, "author"))
    assert len(api.engine.run_ids()) == 2


async def test_concurrent_repeats_start_one_run(api):
    await api.schedule(
        SCHEDULED + "[params]\nat = { type = 'datetime' }\n[schedules.params]\nat = '${ schedule.time }'\n"
    )
    responses = []

    async def trigger():
        responses.append((await api.post("/schedules/f/trigger", headers=KEY)).json())

    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(trigger)
    [run_id] = api.engine.run_ids()
    assert responses == [{"run_id": run_id}] * 20


@pytest.mark.usefixtures("lost_responses")
async def test_an_interrupted_signal_is_delivered_once(api):
    await api.run("[nodes.go]\nwait = 'signal'\nfor_each = [0, 1]\n")
    for _ in range(2):
        assert (await api.post("/runs/r/signal", json={"name": "go", "data": 1}, headers=KEY)).status_code == 204
    await api.post_ok("/runs/r/signal", name="go", data=2)
    await api.engine.wait_end("r")
    assert await api.service.output("r", "go") == [1, 2]


@pytest.mark.usefixtures("lost_responses")
async def test_an_interrupted_retry_is_not_repeated(api):
    await api.run(FAILING)
    assert (await api.post("/runs/r/retry", headers=KEY)).status_code == 204
    await api.engine.wait_end("r")
    assert (await api.post("/runs/r/retry", headers=KEY)).json()["code"] == "outcome_unknown"
    assert api.engine.summary("r").generation == 2


async def test_old_receipts_are_evicted_and_expire(api, monkeypatch):
    monkeypatch.setattr(receipts, "MAX_RECEIPTS", 3)
    monkeypatch.setattr(receipts, "SWEEP_INTERVAL", 2)
    old, new = Receipt("f", "old"), Receipt("f", "new")
    for key in "abcdef":
        await api.service.save_receipt(key, old)
    assert [await api.service.save_receipt(key, new) for key in "defa"] == [old, old, old, new]
    monkeypatch.setattr(receipts, "LIFETIME_MS", 0)
    assert await api.service.save_receipt("f", new) == new
