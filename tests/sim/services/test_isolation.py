"""Without real tasks, too, no test or check reaches the database in a variable that a flow declares as a service."""

import os
import secrets
from pathlib import Path

import psycopg
import pytest

import graft
from graft.errors import GraftError, UsageError
from graft.testing import fault_plans, plan_text, play, simulate
from graft.testing.inherited import INHERITED_ENVIRONMENT
from tests.support.matrices import release_except
from tests.support.terminals import graft_process

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("server_programs")]

SIM = {"services": {"SHOP_URL": "postgresql"}}
MODULE = """
import os, graft

URL = os.environ["SHOP_URL"]
{at_import}
app = graft.App("shop")

@graft.task
def work() -> None: ...

@app.flow(sim={sim})
async def job() -> None:
    await work()

@app.flow
async def sibling() -> None:
    await work()
"""
MIGRATE = "import psycopg\nwith psycopg.connect(URL) as db: db.execute('create table migrated (id int)')"


@pytest.fixture(autouse=True)
def real_url(postgresql, tmp_path, monkeypatch):
    """Export the URL of the developer's own database, and check that it stays empty."""
    url = f"postgresql://graft@/postgres?host={postgresql}"
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SHOP_URL", url)
    monkeypatch.setitem(INHERITED_ENVIRONMENT, "SHOP_URL", url)
    monkeypatch.setenv("GRAFT_SIM_POSTGRESQL", url)  # This saves starting a server for each test.
    yield url
    with psycopg.connect(url) as database:
        tables = database.execute("select to_regclass('migrated')").fetchone()
        database.execute("drop table if exists migrated")
    assert tables == (None,)


def write_module(at_import=MIGRATE, sim=SIM):
    name = f"shop_{secrets.token_hex(4)}"
    Path(f"{name}.py").write_text(MODULE.format(at_import=at_import, sim=sim))
    Path("job.flowtest.toml").write_text(f"flow = '{name}.py:job'\n[tests.succeeds]")
    return name


COMMANDS = [
    "sim {}.py:job --seeds 1",
    "check {}.py:job",
    "check {}:app",
    "test",
    "sim {}.py:sibling --tier core --seeds 60 --jobs 2",
]


@pytest.mark.parametrize("command", release_except(COMMANDS, in_ci=[0, 2]))
@pytest.mark.release
def test_a_command_gives_an_import_a_disposable_database(command):
    code, out, err = graft_process(*command.format(write_module()).split(), cwd=Path.cwd())
    assert code == 0, out + err


@pytest.mark.release
def test_a_computed_declaration_hides_every_database_url():
    module = write_module(sim="{'services': dict.fromkeys(['SHOP_URL'], 'postgresql')}")
    assert graft_process("check", f"{module}.py:job", cwd=Path.cwd())[0] == 0


FUNCTIONS = {
    "play": play,
    "plan_text": plan_text,
    "simulate": lambda flow: simulate(flow, seeds=1, tier="core").play(),
    "fault_plans": lambda flow: fault_plans(flow, tier="core"),
}


@pytest.mark.release
@pytest.mark.parametrize("name", release_except(FUNCTIONS, in_ci=[0]))
def test_a_function_gives_an_import_a_disposable_database(name, real_url):
    FUNCTIONS[name](f"{write_module()}.py:job")
    assert os.environ["SHOP_URL"] == real_url


@pytest.mark.release
def test_a_server_is_needed_only_if_an_import_connects(monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_POSTGRESQL", "invalid")
    assert play(f"{write_module('')}.py:job").status == "succeeded"
    with pytest.raises(UsageError, match=r"connects to SHOP_URL.*GRAFT_SIM_POSTGRESQL"):
        play(f"{write_module()}.py:job")


def test_a_supplied_flow_does_not_reach_a_service_that_only_it_declares():
    @graft.flow
    async def starter() -> None: ...

    with pytest.raises(GraftError, match="but the simulated flow does not"):
        play(starter, deployed=[f"{write_module()}.py:job"])


def test_a_played_task_reaches_only_a_database_that_the_test_has_chosen(real_url, monkeypatch):
    @graft.task
    def query() -> int:
        with psycopg.connect(os.environ["SHOP_URL"]) as database:
            return database.execute("select 1").fetchone()[0]

    @graft.flow(sim=SIM)
    async def job() -> int:
        return await query()

    with pytest.raises(UsageError, match=r"(?s)connects to SHOP_URL.*monkeypatch"):
        play(job, real=True)
    monkeypatch.setenv("SHOP_URL", f"{real_url}&application_name=test")
    assert play(job, real=True).result() == 1
