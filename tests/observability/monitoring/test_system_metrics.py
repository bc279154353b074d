"""The metrics of a member's process, peers, disk, node kinds and denials, as Prometheus scrapes them."""

import time
from contextlib import suppress
from pathlib import Path

import httpx2
import pytest
import trio

from graft.observability.audit import SIGNED_IN, AuditRecord
from graft.platform import LINUX
from graft.platform.processes import resident_bytes
from graft.service.audit.trail import MAX_PER_SOURCE, AuditTrail
from tests.member.server.harness import Field, steady_members  # noqa: F401
from tests.member.server.test_endpoints import get, numbers
from tests.support.programs import find_program
from tests.support.servers import plan_of
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import until

SETTINGS = {"observability.http_listen": "127.0.0.1:0", "transport.keepalive_interval": "100ms"}


async def scrape(member):
    return (await get(member.http_addresses[0], "/metrics"))[1]


async def wait_for_sample(member, name, minimum=1):
    async def sampled():
        metrics = numbers(await scrape(member))
        return metrics.get(name, 0) >= minimum and metrics

    return await until(sampled)


async def test_a_member_reports_its_process_disk_and_node_kinds(tmp_path):
    field = Field(tmp_path, "a")
    plan = plan_of('graft = 1\nname = "f"\nnodes.a.run = "until test -e go; do sleep 0.05; done"', tmp_path)
    cpu_before = time.process_time()
    async with field.together("a", **SETTINGS) as members, field.client("a") as client:
        run_id = await client.start(plan, base=tmp_path)
        await wait_for_sample(members["a"], 'graft_node_attempts_running{kind="run"}')
        (tmp_path / "go").touch()
        await client.wait(run_id)
        text = await scrape(members["a"])
    metrics = numbers(text)
    assert metrics['graft_node_attempts_running{kind="run"}'] == 0
    assert metrics['graft_node_attempts_total{kind="run"}'] == 1
    assert cpu_before < metrics["graft_process_cpu_seconds_total"] < time.process_time()
    assert metrics["graft_process_resident_memory_bytes"] > 0
    assert metrics['graft_store_sync_seconds_sum{part="log"}'] > 0
    assert metrics["graft_denials_total"] == 0
    await trio.run_process([find_program("promtool"), "check", "metrics"], stdin=text.encode())


@pytest.mark.skipif(not LINUX, reason="needs /proc")
def test_memory_agrees_with_the_kernel():
    kibibytes = int(Path("/proc/self/status").read_text().partition("VmRSS:")[2].split()[0])
    assert resident_bytes() == pytest.approx(kibibytes * 1024, rel=0.1)


@pytest.mark.release
async def test_a_lost_peer_has_an_open_breaker_and_no_round_trip(tmp_path):
    field = Field(tmp_path, "ab")
    async with field.together("ab", **SETTINGS) as members:
        for member, peer in ("ab", "ba"):
            metrics = await wait_for_sample(members[member], f'graft_peer_round_trip_seconds{{peer="{peer}"}}', 1e-9)
            assert metrics[f'graft_peer_breaker_open{{peer="{peer}"}}'] == 0
        field.scopes["b"].cancel()
        metrics = await wait_for_sample(members["a"], 'graft_peer_breaker_open{peer="b"}')
        assert 'graft_peer_round_trip_seconds{peer="b"}' not in metrics


async def test_denials_count_the_repeats_that_the_audit_log_omits(tmp_path):
    field = Field(tmp_path, "a")
    async with field.together("a", **SETTINGS) as members:
        async with httpx2.AsyncClient(trust_env=False, timeout=60) as client:
            for _ in range(3):
                with suppress(httpx2.TransportError):
                    await client.get(f"http://{field.address['a']}")  # The port requires TLS.
        assert (await wait_for_sample(members["a"], "graft_denials_total", 3))["graft_denials_total"] == 3
        assert len(field.audited) == 1


def test_only_denials_count_and_their_summary_does_not():
    trail = AuditTrail(lambda record: None, "a", 100)
    for _ in range(2 * MAX_PER_SOURCE):
        trail(AuditRecord("role", "denied", identity="ada"))
    trail(AuditRecord(SIGNED_IN, "signed in"))
    trail.summarize_denials()
    assert trail.denial_count == 2 * MAX_PER_SOURCE
