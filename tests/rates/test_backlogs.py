"""A rate holds at the callee, and no key idles. Longer sweeps use `python -m tests.rates`."""

from random import Random

import pytest
import trio

from graft.api.deployed_flows import deployed_start
from graft.apps.session import WorkerSession
from graft.plan.apps import slot_kind
from graft.worker.hosts import app_wire
from tests.promises.ledger import Ledger
from tests.promises.virtual_time import run_in_virtual_time
from tests.promises.world import open_world
from tests.rates import flows
from tests.rates.oracle import Job
from tests.rates.seeds import check_seed
from tests.support.matrices import seed_sweep

# Each of these finds a fault that Graft has had. A change to the generator needs a new choice.
CI_SEEDS = {
    1: "a member that has stalled starts its attempts together",
    5: "a backlog keeps its old rate",
    22: "retries skip the rate, and a worker that has stalled starts its attempts together",
}


@pytest.mark.parametrize("seed", CI_SEEDS)
def test_a_rate_holds_at_the_callee(seed, tmp_path):
    oracle = check_seed(seed, tmp_path)
    assert sum(len(job.starts) for job in oracle.jobs.values()) > 20


@pytest.mark.release
@seed_sweep(5, 100)
def test_a_rate_holds_in_further_histories(seeds, tmp_path_factory):
    for seed in seeds:
        check_seed(seed, tmp_path_factory.mktemp("seed"))


@pytest.mark.parametrize("is_previous_release", [False, True])
def test_a_stalled_worker_offers_no_free_slot_until_it_continues(is_previous_release, tmp_path, monkeypatch):
    """Otherwise the engine would keep choosing its member, although another may have a healthy worker."""
    send = WorkerSession.send

    def send_no_confirmation(session, message):
        if not isinstance(message, app_wire.Log) or message.lines:
            send(session, message)

    def count_starts():
        return sum(len(job.starts) for job in jobs.values())

    async def main():
        async with open_world(flows.app, Ledger(), Random(0), tmp_path) as world:
            worker = world.start_worker(max_steps=50)
            await trio.sleep(1)
            service = world.server.service
            (member,) = world.server.host.engine.state.members.values()
            kind = slot_kind("hooks", "r1", is_function=False)
            worker.blocked = ("up", "down")
            await trio.sleep(1)
            for job in jobs:
                params = {"customer": "acme", "job": job, "failures": 0, "seconds": 100}
                await service.start_run(await deployed_start(service, "deliver", params, job))
            await trio.sleep(3)
            assert dict(member.slots)[kind] == 2
            worker.blocked = ()
            await trio.sleep(7)
            assert count_starts() == len(jobs)
            assert dict(member.slots)[kind] == 50

    jobs = {f"job-{number}": Job("deliver") for number in range(10)}
    monkeypatch.setattr(flows, "jobs", jobs)
    if is_previous_release:
        monkeypatch.setattr(WorkerSession, "send", send_no_confirmation)
    run_in_virtual_time(0, main)
