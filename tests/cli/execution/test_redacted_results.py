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
DECLARING_FLOWS = """
    import graft
    from graft import flow, secret, shell

    async def log_in(**source):
        await shell("true", env={"PASSWORD": secret("DB_PASSWORD", **source)})

    @flow
    async def from_variable():
        await log_in()
        return "postgres:16"

    @flow
    async def from_file():
        await log_in(file="password.txt")
        return "hunter2:16"

    @flow
    async def raises():
        await log_in()
        raise ValueError("POSTGRES:16".lower())

    @flow
    async def parent():
        return await from_variable()

    @flow
    async def restarts(image: str = ""):
        await log_in()
        await shell("echo postgres", output="none")
        if not image:
            await graft.restart(image="postgres:16")
        return image.upper()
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


@pytest.mark.parametrize(
    ("name", "code", "expected"),
    [
        ("from_variable", 0, ["***:16", "flow: the result contains the value of a secret"]),
        ("from_file", 0, ["***:16"]),
        ("raises", 1, ["***:16"]),
        ("parent", 1, ["the result contains a secret"]),
        ("restarts", 0, ["POSTGRES:16"]),
    ],
)
def test_the_outcome_of_an_async_flow_is_scanned_for_its_declared_secrets(graft, write, name, code, expected):
    write("password.txt", "hunter2")
    result = graft("run", f"{write('declaring_flows.py', DECLARING_FLOWS)}:{name}")
    output = result.out + result.err
    assert result.code == code, output
    assert [text for text in expected if text not in output] == []
    assert "postgres:16" not in output


def test_a_redacted_log_does_not_warn(graft, write):
    write("flow.toml", FLOW % 'run = "echo postgres:16"\n    output = "none"')
    result = graft("run", "flow.toml")
    assert result.code == 0
    assert "value of a secret" not in result.err
