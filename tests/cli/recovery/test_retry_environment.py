"""Every preview of a retry or an upgrade names the variables that have changed, and never their values."""

import pytest
import trio

from tests.support.web_cluster import web_cluster

FLOW = """
    [nodes.gate]
    run = "test -e ready"
    [nodes.ship]
    needs = ["gate"]
    run = 'echo "${STAGE:-live}" > shipped'
"""
ASYNC_FLOW = """
    from graft import flow, signal

    @flow
    async def order() -> None:
        await signal("paid")
"""
SYSTEMD_VARIABLES = ("SYSTEMD_EXEC_PID", "MEMORY_PRESSURE_WATCH", "WATCHDOG_PID", "TRIGGER_TIMER_REALTIME_USEC")


def fail_run(graft, write, monkeypatch):
    write("flow.toml", FLOW)
    monkeypatch.setenv("STAGE", "value-before")
    for name in SYSTEMD_VARIABLES:
        monkeypatch.setenv(name, "100")
    assert graft("run", "flow.toml", "--id", "r").code == 1


@pytest.mark.parametrize("command", ["retry r", "retry --all", "upgrade r --to flow.toml"])
def test_a_preview_names_every_changed_variable(graft, write, monkeypatch, command):
    fail_run(graft, write, monkeypatch)
    assert "environment" not in graft(*command.split(), "--plan").err
    monkeypatch.setenv("STAGE", "value-after")
    for number in range(20):
        monkeypatch.setenv(f"A_{number}", "1")
    preview = graft(*command.split(), "--plan")
    assert preview.code == (2 if "upgrade" in command else 0)  # The flow has not changed.
    assert "A_9, STAGE" in preview.err
    assert "value-" not in preview.err + preview.out
    assert "A_9, STAGE" in graft(*command.split(), "--plan").err  # The run has kept its environment.


@pytest.mark.matrix
@pytest.mark.parametrize("command", ["resume r", "upgrade r --to flow.py", "upgrade --all --to flow.py"])
def test_a_preview_of_an_interrupted_run_names_them(graft, write, monkeypatch, command):
    write("flow.py", ASYNC_FLOW)
    assert graft("run", "flow.py", "--id", "r").code == 3
    write("flow.py", ASYNC_FLOW + "        return None\n")
    monkeypatch.setenv("COLOR", "red")
    preview = graft(*command.split(), "--plan")
    assert "differs in COLOR" in preview.err + preview.out
    again = graft(*command.split(), "--plan")
    assert "differs in COLOR" in again.err + again.out


def test_a_preview_reads_the_env_file_of_the_run(graft, write, monkeypatch):
    write("flow.toml", FLOW)
    write("stage.env", "STAGE=test\n")
    assert graft("run", "flow.toml", "--id", "r", "--env-file", "stage.env").code == 1
    monkeypatch.delenv("STAGE", raising=False)
    monkeypatch.delenv("GRAFT_ENV_FILE", raising=False)
    assert "environment" not in graft("retry", "r", "--plan").err
    write("stage.env", "STAGE=live\n")
    assert "differs in STAGE" in graft("retry", "r", "--plan").err


def test_the_variables_of_systemd_are_no_change(graft, write, monkeypatch):
    fail_run(graft, write, monkeypatch)
    for name in SYSTEMD_VARIABLES:
        monkeypatch.setenv(name, "200")
    assert "environment" not in graft("retry", "r", "--plan").err
    assert "environment" not in graft("retry", "r").err


@pytest.mark.release
def test_a_server_compares_a_local_run_with_its_configured_environment(graft, write, tmp_path, monkeypatch):
    async def preview():
        async with cluster.api("local") as api:
            return (await api.get("/runs/r/retry-preview")).json()

    write("flow.toml", FLOW)
    monkeypatch.setenv("STAGE", "test")
    assert graft("run", "flow.toml", "--id", "r", "--data", "local").code == 1
    with web_cluster(tmp_path, ["local"]) as cluster:
        names = trio.run(preview)["changed_variables"]
    # The server has both variables, but does not pass STAGE to its steps.
    assert "STAGE" in names
    assert "PATH" not in names


@pytest.mark.release
def test_a_server_does_not_continue_a_local_run_whose_kept_step_names_a_changed_variable(
    graft, write, tmp_path, monkeypatch
):
    write("flow.toml", FLOW + """[nodes.check]\nneeds = ["ship"]\nrun = "test -e ok"\n""")
    write("ready", "")
    monkeypatch.setenv("STAGE", "test")
    assert graft("run", "flow.toml", "--id", "r", "--data", "local").code == 1
    write("ok", "")
    # This command still has the variable, so only the server can know that its steps do not.
    with web_cluster(tmp_path, ["local"]) as cluster:
        refused = graft("retry", "r", "--server", cluster.servers)
        assert refused.code == 2, refused.err
        assert "STAGE" in refused.err
        assert graft("retry", "r", "--server", cluster.servers, "--stale", "rerun").code == 0
    assert (tmp_path / "shipped").read_text() == "live\n"
