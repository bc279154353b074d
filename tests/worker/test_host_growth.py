"""The growth of the private hosts on a member that is short of CPU."""

from types import SimpleNamespace

import pytest
import trio

from graft.worker.assignment import Outcome
from graft.worker.hosts import pool
from graft.worker.hosts.groups import HostKey
from graft.worker.hosts.pool import HostedWorker
from graft.worker.settings import HostSettings


def idle_host():
    ready = trio.Event()
    ready.set()
    return SimpleNamespace(ready=ready, is_retiring=False, attempts={}, used_at=0.0, switches=0)


@pytest.mark.parametrize(("tick_seconds", "added"), [(0.0, 1), (1.0, 0)], ids=["prompt", "starved"])
async def test_no_host_is_added_while_the_member_is_starved_and_hosts_are_freed(
    autojump_clock, monkeypatch, tick_seconds, added
):
    worker = HostedWorker(HostSettings(hosts=1), None, None, on_demand=True)
    group = worker._group_for(HostKey("private"), "r")
    group.hosts = [idle_host()]
    group.waiting = {"a run": ["its attempt"]}
    group._unserved = 1
    worker._attempts = {"an identity": "its attempt"}
    monkeypatch.setattr(worker, "_check_hosts", lambda *_: autojump_clock.jump(tick_seconds))
    monkeypatch.setattr(worker, "_check_waiting", lambda *_: None)
    with trio.move_on_after(5):
        await worker._supervise()
    attempt = SimpleNamespace(assignment=SimpleNamespace(key=(1, 0, 0), token=1), queued_seconds=0)
    worker._on_outcome(group, group.hosts[0], attempt, Outcome("succeeded", b"null"))
    assert group.shortfall(trio.current_time()) == added
    assert group.shortfall(trio.current_time() + pool.GROWTH_PAUSE_SECONDS) == 1
