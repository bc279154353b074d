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
async def passes(container: str, pickle: bool):
    await fetch.using(pickle=pickle)(CONTAINERS[container](secret("TOKEN")))


@flow
async def undoes():
    await fetch.using(pickle=True)().undo(fetch, [secret("TOKEN")])


@pytest.mark.parametrize(
    ("container", "pickle"),
    [(name, pickle) for name in CONTAINERS for pickle in (False, True) if pickle or name != "object"],
)
async def test_the_error_states_the_rule(local, container, pickle):
    error = await local.fail(passes, container=container, pickle=pickle)
    assert "the argument `headers" in error.title
    assert "whole argument" in repr(error)
    assert "pickle" not in error.title
    assert probe.calls == []


async def test_an_undo_has_the_same_rule(local):
    assert "whole argument" in repr(await local.fail(undoes))
    assert probe.calls == []
