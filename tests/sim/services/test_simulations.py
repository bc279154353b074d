"""`graft sim --real` with declared services, as an unprivileged user on the oldest supported kernel."""

import json
import re
import shlex
import signal
from pathlib import Path

import psutil
import pytest

from tests.support.kernels import ROOT, open_machine
from tests.support.waiting import until_sync

GUIDE = (ROOT / "docs/test/real-tasks.md").read_text()
(BILLING,) = re.findall(r"```python file=billing.py\n(.*?)```", GUIDE, re.DOTALL)
CRASHES = ("--real", "--members", "1", "--faults", "task_crash")

# A crash skips a value of the sequence, and each reset gives the enum another OID than the prepared statement knows.
CORRECT = '''
import os, psycopg
from graft import flow, task

DB = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True, prepare_threshold=0)
DB.execute("create table shops as select 'corner' as name")

def create_schema():
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("""
            create type state as enum ('open', 'paid');
            create table orders (id serial primary key, ref text unique, state state, at timestamptz default now());
            create table receipts ("order" int unique, token uuid default gen_random_uuid(), due timestamp(0)
                default now() + interval '7 days');
        """)

@task
def order() -> int:
    DB.execute("insert into orders (ref, state) select name, %s from shops on conflict do nothing", ["open"])
    return DB.execute("select id, state from orders where state = %s", ["open"]).fetchone()[0]

@task
def receipt(id: int) -> None:
    DB.execute("insert into receipts values (%s) on conflict do nothing", [id])

@flow(sim={
    "services": {"DATABASE_URL": "postgresql"},
    "setup": "shop:create_schema",
    "invariant": [{"at_end": "len(tables['DATABASE_URL:receipts']) == 1"}],
})
async def buy() -> None:
    await receipt(await order())
'''


@pytest.fixture
def machine(server_programs):
    with open_machine(2) as machine:
        yield machine


@pytest.mark.release
@pytest.mark.parametrize("kind", ['"postgresql"', '"PostgreSQL".lower()'], ids=["literal", "computed"])
def test_the_example_in_the_manual_is_found(machine, kind):
    (machine.home / "billing.py").write_text(BILLING.replace('"postgresql"', kind))
    code, output, errors = machine.graft("sim", "billing.py", *CRASHES, "--seeds", "4")
    assert code == 1, errors
    assert re.findall(r"```\n(`charge` .*)\n```", GUIDE)[0] in " ".join(output.split())
    assert not list(machine.temporary.iterdir())


@pytest.mark.release
def test_a_finding_reproduces_although_the_server_invents_values(machine):
    (machine.home / "shop.py").write_text(CORRECT.replace('"order" int unique', '"order" int').replace("== 1", "> 0"))
    code, output, errors = machine.graft("sim", "shop.py", *CRASHES, "--seeds", "12")
    assert code == 1, errors
    rerun = shlex.split(re.findall("rerun: graft (.*)", output)[0])
    code, output, errors = machine.graft(*rerun)
    assert code == 1, errors
    assert "2 rows instead of 1 in DATABASE_URL:receipts" in " ".join(output.split())


@pytest.mark.parametrize("jobs", [pytest.param(1, marks=pytest.mark.slow), pytest.param(2, marks=pytest.mark.release)])
@pytest.mark.release
def test_ids_clocks_and_recreated_types_cause_no_finding(machine, jobs):
    (machine.home / "shop.py").write_text(CORRECT)
    options = ("--seeds", 8 * jobs**2, "--jobs", jobs, "--json")
    code, output, errors = machine.graft("sim", "shop.py", *CRASHES, *options, env={"DATABASE_URL": "postgresql:///x"})
    assert code == 0, output + errors
    summary = json.loads(output.splitlines()[-1])
    assert summary["faults"]["task_crash"] >= 4
    assert list(summary["statuses"]) == ["succeeded"]


@pytest.mark.release
@pytest.mark.parametrize("victim", ["supervisor", "simulator"])
def test_no_server_outlives_a_killed_simulation(machine, victim):
    # The first import is in a child of the simulator.
    announce = "print(os.getppid(), file=sys.__stderr__, flush=True)\nwhile True: signal.pause()"
    source = BILLING.replace('"postgresql"}', '"postgresql", "REDIS_URL": "redis"}')
    (machine.home / "billing.py").write_text(f"import os, signal, sys\n{announce}\n{source}")
    with machine.popen("-m", "graft", "sim", "billing.py", "--real") as process:
        simulator = psutil.Process(int(process.stderr.readline()))
        descendants = psutil.Process(process.pid).children(recursive=True)
        names = {other.info["name"] for other in psutil.process_iter(["name"]) if other in descendants}
        (process if victim == "supervisor" else simulator).kill()
        assert {"postgres", "redis-server"} <= names
        assert process.wait() == -signal.SIGKILL
        until_sync(lambda: not any(Path(f"/proc/{descendant.pid}/cwd").exists() for descendant in descendants))
    until_sync(lambda: not list(machine.temporary.iterdir()))
