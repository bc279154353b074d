"""The ordering, retries and bounds of the audit trail."""

import json
from contextlib import asynccontextmanager

import pytest
import trio
from attrs import evolve

from graft.errors import NoQuorum, Rejected
from graft.member.embedded.engine import open_embedded
from graft.observability.audit import CALLED, SIGNED_IN, AuditRecord, file_audit_sink, log_audit_record
from graft.service.audit import trail as trail_module
from graft.service.audit.requests import AuditedRequest
from graft.service.audit.trail import AuditTrail
from graft.service.local import LocalService
from graft.use_cases.cluster.audit import latest_entries
from tests.support.waiting import until

REMOVE = AuditRecord(CALLED, "Remove", identity="ann", method="Workflows/Remove")


@pytest.fixture(autouse=True)
def patient_flush(monkeypatch):
    monkeypatch.setattr(trail_module, "FLUSH_SECONDS", 60)
    monkeypatch.setattr(trail_module, "COMMIT_SECONDS", 60)
    monkeypatch.setattr(trail_module, "WINDOW_SECONDS", 3600)


@asynccontextmanager
async def open_trail(directory, capacity=2000):
    async with open_embedded(directory) as engine, trio.open_nursery() as nursery:
        trail = AuditTrail(lambda record: None, "a", capacity)
        nursery.start_soon(trail.run, engine.host)
        await until(lambda: trail._host)
        yield trail, engine
        await trail.flush()
        nursery.cancel_scope.cancel()


def stored(engine, chain="changes"):
    return [json.loads(line) for line in engine.audit_page(chain).entries]


async def test_a_flood_of_denials_is_bounded_and_hides_nothing_else(tmp_path):
    async with open_trail(tmp_path, capacity=400) as (trail, engine):
        trail(AuditRecord(SIGNED_IN, "ann signed in"))
        for number in range(20_000):
            trail(AuditRecord("token", "\ud800" * 9999, f"host{number}:1"))
        for _ in range(2):
            for _ in range(25):
                trail(AuditRecord("role", "no", identity="eve"))
            trail.summarize_denials()
        await trail.flush()
        denials = stored(engine, "denials")
        counts = [(entry["identity"], entry["text"].split()[0]) for entry in denials if entry["reason"] == "suppressed"]
        assert counts == [("", "19948"), ("eve", "5"), ("eve", "5")]
        assert max(len(entry["text"]) for entry in denials) == 500
        for number in range(200):
            trail(AuditRecord("role", "no", identity=f"user{number}"))
        await trail.flush()
        assert (len(stored(engine, "denials")), len(stored(engine))) == (101, 1)


def test_a_summary_of_suppressed_records_keeps_their_outcome(caplog):
    trail = AuditTrail(log_audit_record, "a", 100)
    for outcome, count in (("unknown", 23), ("denied", 1), ("failed", 2)):
        for _ in range(count):
            trail(AuditRecord(CALLED, "Start", identity="ann", outcome=outcome))
    caplog.clear()
    trail.summarize_denials()
    assert caplog.messages == [
        "unknown (suppressed): 3 more requests may have taken effect",
        "rejected (suppressed): 1 more requests were rejected",
        "failed (suppressed): 2 more requests failed",
    ]


async def test_a_request_is_durable_before_it_is_carried_out_and_lists_every_target(tmp_path):
    async with open_trail(tmp_path) as (trail, engine):
        request, run_ids = AuditedRequest(trail, REMOVE), [f"rün-{number}" for number in range(1000)]
        request.describe({"run_ids": run_ids})
        async with request:
            entries = await latest_entries(LocalService(engine), bool, 99)
            assert {entry["outcome"] for entry in entries} == {"requested"}
            assert " ".join(entry["target"] for entry in entries).split() == run_ids
        with pytest.raises(NoQuorum):
            async with AuditedRequest(trail, REMOVE):
                raise NoQuorum("lost")
        await trail.flush()
        *removed, lost = await latest_entries(LocalService(engine), bool, 99)
        assert (" ".join(entry["target"] for entry in removed).split(), lost["outcome"]) == (run_ids, "unknown")


async def test_a_lost_response_is_retried_and_an_overflow_is_recorded(tmp_path, monkeypatch):
    monkeypatch.setattr(trail_module, "MAX_QUEUED", 2)
    async with open_trail(tmp_path) as (trail, engine):

        async def lose_response(command):
            del engine.host.submitter.request
            await engine.host.submitter.request(command)
            raise NoQuorum("lost")

        engine.host.submitter.request = lose_response
        for text in "abcde":
            trail(AuditRecord(SIGNED_IN, text))
        await until(lambda: len(stored(engine)) >= 3)
        assert [entry["text"][:9] for entry in stored(engine)] == ["a", "b", "3 records"]


async def test_a_request_is_rejected_unless_its_record_is_replicated(tmp_path, monkeypatch):
    async with open_trail(tmp_path) as (trail, engine):
        has_quorum, request, carried_out = trio.Event(), engine.host.submitter.request, []

        async def wait_for_quorum(command):
            await has_quorum.wait()
            return await request(command)

        async def call(method):
            async with AuditedRequest(trail, evolve(REMOVE, method=method)):
                carried_out.append(method)

        engine.host.submitter.request = wait_for_quorum
        with monkeypatch.context() as patch:
            for name, value in {"COMMIT_SECONDS": 0, "FLUSH_SECONDS": 0, "MAX_QUEUED": 4}.items():
                patch.setattr(trail_module, name, value)
            with pytest.raises(NoQuorum):
                await call("Workflows/Remove")
            await call("Cluster/Join")
            with pytest.raises(Rejected, match="too many audit records"):
                await call("Workflows/Remove")
        has_quorum.set()
        await trail.flush()
        assert carried_out == ["Cluster/Join"]
        assert [entry["outcome"] for entry in stored(engine)[:4]] == ["requested", "failed", "requested", "succeeded"]


def test_the_file_is_rotated(tmp_path):
    write = file_audit_sink(tmp_path / "audit.log", 1000)
    for _ in range(100):
        write(REMOVE)
    assert 1000 <= sum(path.stat().st_size for path in tmp_path.iterdir()) < 2500
