"""Latency of sequential steps: placement on the leader, and timely commit notices."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

from graft.api.runs import END_CURSOR
from graft.engine.driver.host import Watchers
from graft.raft.driver import driver
from graft.raft.messages import Heartbeat
from tests.member.cluster.members import led_by_c
from tests.support.memory_network import MemoryTransport
from tests.support.waiting import until

LENGTH = 40
NOTHING = 'python = "trio.lowlevel:checkpoint"\n'
CHAIN = "".join(f"[nodes.n{n}]\n{NOTHING}needs = {[f'n{n - 1}'] if n else []}\n" for n in range(LENGTH))
SLEEP = '[nodes.nap]\nsleep = "1h"\n'


@pytest.fixture
def bare_news(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Disable the commit notice timer, and record the targets of standalone notices."""
    sent, send = list[str](), MemoryTransport.send

    def noted(transport: MemoryTransport, *messages: Any) -> None:
        sent.extend(message.target for message in messages if isinstance(message, Heartbeat) and not message.round)
        send(transport, *messages)

    monkeypatch.setattr(MemoryTransport, "send", noted)
    monkeypatch.setattr(driver, "HOLD_SECONDS", 3600.0)
    return sent


async def test_a_chain_runs_on_the_leader(tmp_path: Path) -> None:
    async with led_by_c(tmp_path) as cluster:
        view = await cluster.end(cluster["c"], await cluster.start(CHAIN, cluster["c"]))
        await cluster.settled()
    assert {step.member for step in view.steps} == {"c"}


async def test_chain_on_the_leader_sends_few_standalone_commit_notices(tmp_path: Path, bare_news: list[str]) -> None:
    async with led_by_c(tmp_path) as cluster:
        bare_news.clear()
        await cluster.end(cluster["c"], await cluster.start(CHAIN, cluster["c"]))
    assert len(bare_news) < LENGTH / 4


@pytest.mark.parametrize(
    ("flow", "command", "hurried"),
    [
        pytest.param(SLEEP, "c", set(), id="nobody waits"),
        pytest.param(SLEEP, "a", {"a"}, id="it has asked"),
        pytest.param('[nodes.n]\npython = "trio:sleep_forever"\nruns_on = { on = "b" }', "c", {"b"}, id="its attempt"),
        pytest.param("[nodes.n]\nvalue = 1", "c", {"a", "b"}, id="the end of a run"),
    ],
)
async def test_commit_notice_is_expedited_for_waiting_members(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flow: str, command: str, hurried: set[str]
) -> None:
    expedited, hurry = set[str](), driver.CommitNotices.expedite

    def noted(news: driver.CommitNotices, follower: str, index: int) -> Any:
        expedited.add(follower)
        return hurry(news, follower, index)

    async with led_by_c(tmp_path) as cluster:
        await cluster.start(flow, cluster[command])  # store the plan before the second start
        await cluster.settled()
        monkeypatch.setattr(driver.CommitNotices, "expedite", noted)
        await cluster.start(flow, cluster[command])
        await until(lambda: expedited >= hurried)  # a start returns before its later decisions are applied
        assert expedited == hurried


async def test_held_commit_notice_is_sent_when_idle(tmp_path: Path, bare_news: list[str]) -> None:
    async with led_by_c(tmp_path) as cluster:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(driver, "HOLD_SECONDS", 0.001)
            await cluster.settled()
            bare_news.clear()
            with trio.fail_after(60):
                while "a" not in bare_news:  # a heartbeat may deliver the commit index first
                    await cluster.start(SLEEP, cluster["c"])
                    await cluster.settled()


async def test_completion_watch_is_not_woken_by_steps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(Watchers, "wait_changed")
    async with led_by_c(tmp_path) as cluster:
        runs, run_id = cluster["c"].member.runs, await cluster.start(CHAIN, cluster["c"])
        with trio.fail_after(60):
            assert [event async for event in runs.watch(run_id, END_CURSOR)] == []
        assert runs.status(run_id) == "succeeded"
