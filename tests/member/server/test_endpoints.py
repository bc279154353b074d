"""A member's health and metrics endpoints, from startup to shutdown."""

from __future__ import annotations

import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx2
import pytest
import trio

from graft.config import load
from graft.errors import InvalidConfig
from graft.security.certs import generate_dev_certificates
from graft_dsl import compile_text
from tests.member.server.harness import FLOW, NAME, Field
from tests.support.pages import load_generator
from tests.support.waiting import until


async def get(address: str, path: str) -> tuple[int, str]:
    async with httpx2.AsyncClient(timeout=60, trust_env=False) as client:
        answer = await client.get(f"http://{address}{path}")
    return answer.status_code, answer.text


def numbers(text: str) -> dict[str, float]:
    return {name: float(value) for name, _, value in (x.rpartition(" ") for x in text.splitlines() if x[0] != "#")}


async def test_readiness_follows_the_member_lifecycle(tmp_path: Path) -> None:
    field = Field(tmp_path, ["a", "b"])
    listen = {"observability.http_listen": "127.0.0.1:0"}
    with trio.fail_after(90):
        async with trio.open_nursery() as nursery:
            is_up = trio.Event()

            async def one() -> None:
                async with field.open("a", ["a", "b"], **listen) as serving:
                    (address,) = serving.http_addresses
                    await until(lambda: serving.unready_reasons() == [])
                    assert await get(address, "/readyz") == (200, "ok\n")
                    metrics = numbers((await get(address, "/metrics"))[1])
                    is_up.set()
                    assert metrics["graft_ready"] == metrics["graft_raft_has_leader"] == 1
                    assert metrics["graft_raft_members"] == 2
                    assert metrics["graft_raft_applied_index"] >= 1
                    assert 0 < metrics["graft_store_used_bytes"] < metrics["graft_store_quota_bytes"] == 256 * 2**20
                    assert metrics['graft_peer_connected{peer="b"}'] in (0, 1)
                    assert metrics['graft_slots{kind="*"}'] == 1024
                    await serving.stop()
                    assert await get(address, "/readyz") == (503, "a is stopping\n")
                    assert await get(address, "/livez") == (200, "ok\n")
                nursery.cancel_scope.cancel()

            nursery.start_soon(one)
            await until(lambda: any("a serves HTTP on" in line for line in field.lines))
            line = next(line for line in field.lines if "a serves HTTP on" in line)
            address = line.split(" on ")[1].split(": ")[0]
            await until(lambda: any("waiting" in line for line in field.lines))
            status, text = await get(address, "/readyz")
            assert (status, "has not joined a cluster yet: " in text) == (503, True)
            assert await get(address, "/livez") == (200, "ok\n")
            before = numbers((await get(address, "/metrics"))[1])
            assert before["graft_ready"] == 0
            assert "graft_raft_term" not in before
            async with field.open("b", ["a", "b"]):
                await trio.sleep_forever()


@pytest.mark.release
async def test_every_metric_is_measured(tmp_path: Path) -> None:
    """The metrics reference is generated from declarations, so they must match what is recorded."""
    field = Field(tmp_path, ["a", "b"])
    plan = compile_text(FLOW, filename="flow.toml", base=tmp_path).plan
    with trio.fail_after(90):
        async with field.together("ab", **{"observability.http_listen": "127.0.0.1:0"}) as serving:
            async with field.client("a") as client:
                assert (await client.wait(await client.start(plan, {"x": 1}, base=tmp_path))).status == "succeeded"
                metrics = (await client.status()).metrics
                assert metrics["graft_steps_waiting"] == 0
                assert metrics.get("graft_commit_seconds_count", 0) > 0 or not metrics["graft_raft_leads"]
            await until(lambda: all(server.unready_reasons() == [] for server in serving.values()))
            texts = [(await get(server.http_addresses[0], "/metrics"))[1] for server in serving.values()]
    measured = {line.split()[2] for text in texts for line in text.splitlines() if line.startswith("# TYPE")}
    declared = {metric.name for metric in load_generator().declared_metrics()}
    # Other tests cover these, which need errors, schedules, prices, standbys, apps or a keepalive ping.
    measured |= {name for name in declared if name.startswith(("graft_app_", "graft_named_queue_"))}
    measured |= {
        "graft_peer_round_trip_seconds",
        "graft_standby_lag_seconds",
        "graft_standby_missing_files",
        "graft_run_cost_total",
        "graft_step_errors_total",
        "graft_steps_blocked",
        "graft_runs_parked",
        "graft_schedule_late_seconds",
        "graft_schedules_skipped",
    }
    assert declared - measured == set(), "declared, and recorded nowhere"
    assert measured - declared == set(), "measured, and not in docs/reference/metrics.md"


@pytest.mark.parametrize("wrong", ["7480", "127.0.0.1", "a b:1", "h:99999", "http://h:1"])
def test_a_malformed_address_is_reported(wrong: str) -> None:
    with pytest.raises(InvalidConfig, match="http_listen"):
        load(flags={"observability.http_listen": wrong})


async def test_member_warns_about_certificates_and_missing_artifacts(tmp_path: Path) -> None:
    field = Field(tmp_path, "a")
    made = datetime.now(UTC) - timedelta(days=9)
    generate_dev_certificates(tmp_path / "certs", NAME, "a", days=10, now=made)
    with trio.fail_after(60):
        async with field.together("a", **{"observability.http_listen": "127.0.0.1:0"}) as members:
            async with field.client() as client:
                (warning,) = (await client.status()).warnings
                shutil.copy(tmp_path / "certs/operator.crt", tmp_path / "certs/ca.crt")  # an operator error
                members["a"].files.missing = 3
                mistake, expiry, lacks = (await client.status()).warnings
            metrics = numbers((await get(members["a"].http_addresses[0], "/metrics"))[1])
    assert "a.crt expires at " in warning
    assert "ca.crt, keeping the previous contents: " in mistake
    assert expiry == warning
    assert lacks == "a is fetching missing artifacts from other members: 3"
    assert warning in field.lines
    end = (made + timedelta(days=10)).timestamp()
    assert metrics["graft_certificate_expires_timestamp_seconds"] == pytest.approx(end, abs=1)
