"""Redaction that changes a value, and not only a log, is reported in the run's summary."""

import pytest

FLOW = """
    [secrets]
    PASSWORD = { env = "DB_PASSWORD" }
    [state]
    image = { type = "string" }
    [nodes.find]
    %s
"""
ASYNC_FLOW = """
    from typing import Annotated
    from graft import Param, flow

    @flow
    async def deploy(password: Annotated[str, Param(secret=True)]):
        return "postgres:16"
"""


@pytest.fixture(autouse=True)
def common_password(monkeypatch):
    monkeypatch.setenv("DB_PASSWORD", "postgres")


def test_every_run_with_a_redacted_result_warns(graft, write):
    write("flow.toml", FLOW % 'run = "echo postgres:16"\n    cache = "1d"')
    for _ in range(2):
        result = graft("run", "flow.toml")
        assert result.code == 0
        assert "find: the result contains the value of a secret" in result.err


def test_a_redacted_state_update_warns(graft, write):
    write("update.json", '{"image": "postgres:16"}')
    write("flow.toml", FLOW % 'run = "cat update.json > $GRAFT_STATE"')
    assert "find: the state update contains the value of a secret" in graft("run", "flow.toml").err


def test_the_redacted_result_of_an_async_run_warns(graft, write):
    result = graft("run", str(write("redacted_deploy.py", ASYNC_FLOW)), "--password", "postgres")
    assert "***:16" in result.out
    assert "flow: the result contains the value of a secret" in result.err


def test_a_redacted_log_does_not_warn(graft, write):
    write("flow.toml", FLOW % 'run = "echo postgres:16"\n    output = "none"')
    result = graft("run", "flow.toml")
    assert result.code == 0
    assert "value of a secret" not in result.err
