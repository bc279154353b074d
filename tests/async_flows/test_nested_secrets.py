"""A `graft.secret` inside an argument, which a task would receive as a placeholder."""

from dataclasses import dataclass
from types import SimpleNamespace

import pytest
from pydantic import BaseModel

from graft import flow, secret, task
from tests.async_flows.sites import local, probe, steady_clock  # noqa: F401

# ruff: noqa: F811


@dataclass
class Login:
    token: object


class Model(BaseModel):
    token: object


CONTAINERS = {
    "dict": lambda token: {"Authorization": token},
    "list": lambda token: [1, (token,)],
    "expression": lambda token: ["Bearer " + token],
    "dataclass": Login,
    "model": lambda token: Model(token=token),
    "object": lambda token: SimpleNamespace(token=token),
}


@task
def fetch(headers: object = None) -> None:
    probe.calls.append(headers)


@flow
async def passes(container: str):
    await fetch(CONTAINERS[container](secret("TOKEN")))


@task(pickle=True)
def log_in(login: object) -> str:
    return f"Bearer {login.token}"


@flow
async def pickles(container: str):
    await log_in(CONTAINERS[container](secret("TOKEN")))


@flow
async def undoes():
    await fetch().undo(fetch, [secret("TOKEN")])


@pytest.mark.parametrize("container", [name for name in CONTAINERS if name != "object"])
async def test_the_error_states_the_rule(local, container):
    error = await local.fail(passes, container=container)
    assert "the argument `headers" in error.title
    assert "whole argument" in repr(error)
    assert "pickle" not in error.title
    assert probe.calls == []


@pytest.mark.parametrize("container", ["dataclass", "model", "object"])
async def test_a_pickled_one_fails_when_it_is_used(local, container):
    assert "whole argument" in repr(await local.fail(pickles, container=container))


async def test_an_undo_has_the_same_rule(local):
    assert "whole argument" in repr(await local.fail(undoes))
    assert probe.calls == []
