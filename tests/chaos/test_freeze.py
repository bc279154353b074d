"""A member freezes with all its processes, so nothing enforces its lease. No `once` step has its effect twice."""

import signal

import pytest
import trio

from graft.platform.processes import processes
from graft.worker.processes.process_table import descendants
from graft_dsl import compile_text
from tests.chaos.fleet import open_fleet
from tests.support.forking import graft_command
from tests.support.freezing import signal_all
from tests.support.waiting import until

ITEMS = 6
FLOW = f"""
graft = 1
name = "payments"
[nodes.pay]
for_each = "${{ range({ITEMS}) }}"
effect = "once"
run = '''
echo "$CHAOS_MEMBER $$ $GRAFT_IDEMPOTENCY_KEY" >> started
until [ -e go ]; do sleep 0.2; done
echo "$GRAFT_IDEMPOTENCY_KEY" >> ledger
'''
check = {{ run = 'grep -qxF "$GRAFT_IDEMPOTENCY_KEY" ledger' }}
check_delay = "0s"
"""


@pytest.mark.release
@pytest.mark.parametrize("ending", ["thaw", "restart"])
async def test_a_frozen_member_causes_no_second_payment(tmp_path, ending):
    started, ledger = tmp_path / "started", tmp_path / "ledger"
    started.touch()
    ledger.touch()
    plan = compile_text(FLOW, filename="payments.toml", base=tmp_path).plan
    async with open_fleet(tmp_path) as fleet:
        async with fleet.client() as client:
            run_id = await client.start(plan, base=tmp_path)
        await until(lambda: len(started.read_text().splitlines()) >= ITEMS)
        victim, pid, key = started.read_text().splitlines()[-1].split()
        async with fleet.client(*(id for id in fleet.running if id != victim)) as client:
            with fleet.frozen(victim):
                (tmp_path / "go").touch()
                run = await client.wait(run_id)
                assert run.status == "running"
                assert f"may still be running on member {victim}" in run.waiting
                if ending == "thaw":  # one attempt wins the race against its process supervisor
                    signal_all([int(pid), *descendants(processes(), {int(pid)})], signal.SIGCONT)
                    await until(lambda: key in ledger.read_text().split())
                else:  # its process supervisor and attempts outlive it
                    fleet.kill(victim)
                    fleet.start(victim)
                    await succeeded(client, run_id)
                    assert int(pid) not in [row[0] for row in processes()]
            await succeeded(client, run_id)
        assert sorted(ledger.read_text().split()) == [f"{run_id}:pay[{item}]" for item in range(ITEMS)]
        await fleet.settled()
        await trio.run_process([*graft_command(), "replay", run_id, *fleet.flags()], cwd=tmp_path)


async def succeeded(client, run_id):
    async def has_succeeded():
        return (await client.summary(run_id)).status == "succeeded"

    await until(has_succeeded)
