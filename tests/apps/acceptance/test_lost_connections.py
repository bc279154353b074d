"""Steady traffic on three real members with TLS, while their workers lose their connections in every routine way.

The timeouts are the defaults, so a worker that is starved of processor time for seconds counts as dead.
"""

from contextlib import AsyncExitStack, closing

import pytest
import trio

from tests.chaos.fleet import open_fleet
from tests.support.network import open_proxy
from tests.support.proxies import run_proxy
from tests.support.traffic import Traffic
from tests.support.waiting import pause, until

pytestmark = pytest.mark.release

RELOADS = 3  # of each nginx
DROPS = 25  # for each of the two workers


def terminating_tls(certificates):
    """Return the edits with which nginx terminates TLS. Only then can it send GOAWAY."""
    member = certificates.members["k"]
    author = certificates.clients["author"]
    return {
        "grpc://": "grpcs://",
        "http2;": f"""http2 ssl;
            ssl_protocols TLSv1.3; ssl_certificate {member.certificate}; ssl_certificate_key {member.key};
            grpc_ssl_protocols TLSv1.3; grpc_ssl_certificate {author.certificate};
            grpc_ssl_certificate_key {author.key};""",
    }


async def reload_repeatedly(nginx, traffic):
    for _ in range(RELOADS):
        await nginx.reload()
        await traffic.wait_for_progress()


async def drop_repeatedly(relay, traffic, worker):
    for drop in range(DROPS):
        offset = len(traffic.log(worker))
        relay.cut()
        await until(lambda offset=offset: "is attached to" in traffic.log(worker)[offset:])
        # Some drops interrupt the recovery from the previous one.
        await pause(drop % 5 * 0.15)


async def test_no_task_runs_twice_or_needs_an_operator(tmp_path):
    async with open_fleet(tmp_path, drain_timeout="1s") as fleet, fleet.client() as client, AsyncExitStack() as stack:
        members = [process.address for process in fleet.processes.values()]
        proxies = {
            "tcp": stack.enter_context(run_proxy("nginx, TCP", tmp_path, members, {"30s": "1s"})),
            "grpc": stack.enter_context(
                run_proxy("nginx, gRPC", tmp_path, members, terminating_tls(fleet.certificates))
            ),
        }
        relays = {name: await stack.enter_async_context(open_proxy(nginx.address)) for name, nginx in proxies.items()}
        traffic = stack.enter_context(closing(Traffic(fleet, client)))
        for name, relay in relays.items():
            traffic.spawn_worker(name, [relay.address])
        await traffic.wait_for_workers()

        # These tasks run through all the faults, and so outlast each member's drain.
        async with trio.open_nursery() as nursery:
            for task in ("long", "long", "once", "once"):
                nursery.start_soon(traffic.start_run, task)

        async with traffic.flowing():
            await traffic.wait_for_progress()
            for member in fleet.founders:
                assert await fleet.shut_down(member) == 0
                fleet.start(member)
                await fleet.all_live()
                await traffic.wait_for_progress()

            # The leader dies with a worker attached to it.
            leader = max(await until(client.workers), key=lambda worker: worker.running).member
            await until(lambda: client.transfer(leader))
            assert await fleet.leader() == leader
            fleet.kill(leader)
            await fleet.leader()
            await traffic.wait_for_progress()
            fleet.start(leader)
            await fleet.all_live()

            async with trio.open_nursery() as nursery:
                for nginx in proxies.values():
                    nursery.start_soon(reload_repeatedly, nginx, traffic)
            async with trio.open_nursery() as nursery:
                for name, relay in relays.items():
                    nursery.start_soon(drop_repeatedly, relay, traffic, name)
            await traffic.wait_for_progress()
        await traffic.check()
