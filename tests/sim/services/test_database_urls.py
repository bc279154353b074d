"""A simulation gives its code the form of PostgreSQL URL that it works with: with the driver's name, or plain."""

import os
import subprocess
import tempfile
from pathlib import Path

import pytest

from graft.sim.full.imports import confined_imports
from graft.sim.services.servers import provide_servers
from graft.testing import simulate
from graft.use_cases.simulation.database_urls import working_urls
from tests.sim.real_flows import small_working_directory  # noqa: F401
from tests.support.forking import graft_command

pytestmark = pytest.mark.slow

WITH_DRIVER = "postgresql+psycopg://127.0.0.1:1/unused"
MODULE = """\
import os, psycopg
URL = os.environ['DATABASE_URL']

def execute(sql, url=URL):
    with psycopg.connect(url) as db:
        db.execute(sql)

def convert(sql):
    execute(sql, URL.replace('+psycopg', ''))

def require_driver(sql):
    assert URL.startswith('postgresql+psycopg://'), 'no driver'
    convert(sql)

"""
FLOW = """\
[nodes.save]
python = 'notes:save'
{node}
[sim]
services = {{ DATABASE_URL = 'postgresql' }}
{hook} = 'notes:create'
"""
VARIABLE = """\
from graft import flow, task
execute('select 1')

@task
def save():
    execute('select 1')

def note():
    save()

main = flow(sim={'services': {'DATABASE_URL': 'postgresql'}})(note)
"""
CREATE = "'create table notes (id int primary key)'"
INSERT = "'insert into notes values (1) on conflict do nothing'"


@pytest.fixture(scope="module")
def server():
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setenv("DATABASE_URL", WITH_DRIVER)
        with provide_servers((("DATABASE_URL", "postgresql"),), Path(tempfile.gettempdir(), "scratch")):
            yield


@pytest.fixture
def chosen_scheme(server, monkeypatch):
    """Provide a function that writes a flow, and returns the scheme that its simulation gets."""

    def choose(*arguments, **options):
        write_flow(*arguments, **options)
        with confined_imports(owns_process=False), working_urls("flow.toml", real=True):
            return os.environ["DATABASE_URL"].partition(":")[0]

    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")
    return choose


def write_flow(setup, task, *, node="", hook="setup"):
    Path("notes.py").write_text(f"{MODULE}{setup}\n\ndef save():\n    {task}\n")
    Path("flow.toml").write_text(FLOW.format(node=node, hook=hook))


@pytest.mark.release
def test_the_command_gives_a_setup_the_plain_url_in_every_process(monkeypatch):
    monkeypatch.setenv("DATABASE_URL", WITH_DRIVER)
    # The first try creates the table before it fails, and its module remembers the URL.
    setup = f"def create():\n    convert({CREATE})\n    execute('select 1')\n    yield"
    write_flow(setup, f"execute({INSERT})")
    command = [*graft_command(), "sim", "flow.toml", "--real", "--seeds", "1", "--jobs", "2"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, ""), result.stdout


@pytest.mark.release
def test_a_flow_that_is_named_by_a_variable_gets_the_plain_url_on_import(monkeypatch):
    monkeypatch.setenv("DATABASE_URL", WITH_DRIVER)
    Path("notes.py").write_text(MODULE + VARIABLE)
    command = [*graft_command(), "sim", "notes.py:main", "--real", "--seeds", "1", "--jobs", "1"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, ""), result.stdout


@pytest.mark.release
def test_simulate_gives_an_import_the_plain_url(monkeypatch):
    monkeypatch.setenv("DATABASE_URL", WITH_DRIVER)
    write_flow(f"execute('select 1')\nasync def create():\n    execute({CREATE})", f"execute({INSERT})")
    assert simulate("flow.toml", seeds=1, real=True).play().coverage.returned == {"save"}


@pytest.mark.release
def test_a_task_whose_error_is_caught_gets_the_plain_url(chosen_scheme):
    fallback = "catch = [{ on = ['*'], to = 'apologize' }]\n[nodes.apologize]\nrun = 'true'"
    assert chosen_scheme(f"def create():\n    convert({CREATE})", f"execute({INSERT})", node=fallback) == "postgresql"


@pytest.mark.release
def test_a_setup_that_only_some_seeds_reach_gets_the_plain_url(chosen_scheme):
    # The only real task handles the error of a mocked step.
    branch = "[nodes.pick]\nrun = 'true'\ncatch = [{ on = ['*'], to = 'save' }]\n[sim.mock.pick]\nreal = false"
    assert chosen_scheme(f"def create():\n    execute({CREATE})", f"execute({INSERT})", node=branch) == "postgresql"


@pytest.mark.release
@pytest.mark.parametrize("function", ["require_driver", "convert"])
def test_code_that_works_with_the_driver_keeps_it(chosen_scheme, function):
    assert chosen_scheme(f"def create():\n    {function}({CREATE})", f"{function}({INSERT})") == "postgresql+psycopg"


@pytest.mark.release
def test_a_migration_is_not_rehearsed_since_its_roles_would_remain(chosen_scheme):
    assert chosen_scheme(f"def create():\n    execute({CREATE})", "pass", hook="migrate") == "postgresql+psycopg"


@pytest.mark.release
@pytest.mark.parametrize(("function", "scheme"), [("execute", "postgresql"), ("require_driver", "postgresql+psycopg")])
def test_if_both_urls_fail_the_one_that_connects_shows_the_error(chosen_scheme, function, scheme):
    assert chosen_scheme(f"def create():\n    {function}('create tabel notes ()')", "pass") == scheme
