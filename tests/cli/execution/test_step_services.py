"""The services of a step in the cache, in summaries, in simulations and in Python flows."""

import json
from pathlib import Path

import pytest

from graft.api.exit_codes import FAILED, UNCERTAIN
from tests.support.terminals import graft_process

SERVICE = """
[nodes.test.services.db]
run   = "sh serve.sh"
ready = "sh ready.sh"
"""
SERVE = 'echo chatter; echo >> starts; touch "$SERVICE_DB_DIR/up"; until test -e stop; do sleep 0.02; done\n'
READY = 'test -e "$SERVICE_DB_DIR/up"\n'


@pytest.fixture(autouse=True)
def scripts(write):
    write("serve.sh", SERVE)
    write("ready.sh", READY)


def test_scripts_join_the_cache_key_and_a_hit_starts_nothing(graft, write):
    def count_starts():
        assert graft("run", "flow.toml").code == 0
        return len(Path("starts").read_text())

    flow = f'[nodes.test]\nrun = "true"\ncache = "1h"\n{SERVICE}'
    write("flow.toml", flow)
    assert [count_starts(), count_starts()] == [1, 1]
    write("serve.sh", f"{SERVE}# edited")
    assert count_starts() == 2
    write("ready.sh", f"{READY}# edited")
    assert count_starts() == 3
    write("flow.toml", flow.replace("sh serve.sh", "sh serve.sh fast"))
    assert count_starts() == 4


def test_failed_command_shows_only_its_own_output(graft, write):
    write("flow.toml", f'[nodes.test]\nrun = "expr 40 + 4202; exit 1"\n{SERVICE}')
    result = graft("run", "flow.toml", "--id", "r")
    assert "4242" in result.err
    assert "chatter" not in result.err + graft("show", "r").out + graft("show", "r", "test").out
    assert "[db] chatter" in graft("logs", "r", "test").out


@pytest.mark.parametrize(("effect", "code"), [("idempotent", FAILED), ("once", UNCERTAIN)])
def test_exited_service_shows_its_output(graft, write, effect, code):
    write("flow.toml", f'[nodes.test]\nrun = "echo hi; touch stop; sleep 3000"\neffect = "{effect}"\n{SERVICE}')
    result = graft("run", "flow.toml", "--id", "r")
    assert result.code == code
    assert "chatter" in (result.err if code == FAILED else graft("show", "r", "test").out)


@pytest.mark.parametrize(
    ("define", "wait", "parameters"),
    [("def", "", "services, service"), ("async def", "await ", "**options")],
    ids=["def", "async"],
)
def test_tasks_keep_their_own_argument(graft, write, define, wait, parameters):
    """A `def` flow takes a keyword for a step option unless the signature declares it."""
    total = 'options["services"] + options["service"]' if wait else "services + service"
    source = f"""
from graft import flow, shell, task

@task
def named(services: int) -> int:
    return services

@task
def keywords({parameters}) -> int:
    return {total}

@flow
{define} main():
    db = {{"run": "sh serve.sh", "ready": "sh ready.sh"}}
    a = {wait}shell("test", 'ls "$SERVICE_DB_DIR"', services={{"db": db}})
    b = {wait}named(services=1)
    c = {wait}keywords(services=2, service=3)
    return {{"a": a, "b": b, "c": c}}
"""
    write("served.py", source)
    result = graft("run", "served.py")
    assert result.code == 0, result.err
    expected = {"a": "up", "b": 1, "c": 5}
    assert json.loads(result.out) == ({"result": expected} if wait else expected)


@pytest.mark.release
def test_real_simulation_mocks_the_step(graft, write):
    write("flow.toml", f'[nodes.other]\nrun = "true"\n[nodes.test]\nrun = "true"\n{SERVICE}')
    code, out, err = graft_process("sim", "flow.toml", "--real", "--seeds", "2", cwd=Path.cwd())
    assert code == 1, out + err
    assert "`test` was mocked: simulations do not start its `services`" in out + err
