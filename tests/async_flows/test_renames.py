"""Calls whose task, arguments or class have other names than when they were recorded."""

import dataclasses
import functools
import sys

import pytest

import graft
from graft import flow, signal, task
from graft.testing import play
from graft_dsl.python.references import Misuse
from tests.async_flows.releases import releases  # noqa: F401
from tests.async_flows.sites import local, probe, steady_clock  # noqa: F401
from tests.async_flows.test_releases import edited, parked_error, replay_calls, ship

# ruff: noqa: F811

pytestmark = pytest.mark.usefixtures("releases")
this_module = sys.modules[__name__]

# The default id of a release misses an edit to another module.
any_release = pytest.mark.parametrize("release", ["v1", "v2"])


def traced(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


@task
def reserve(ctx, item, token):
    return item


@any_release
@pytest.mark.parametrize("is_added", [True, False])
async def test_a_decorator_can_be_added_and_removed(local, monkeypatch, release, is_added):
    monkeypatch.setenv("TOKEN", "a long secret")
    versions = [reserve, task(traced(reserve.function))]
    old, new = versions if is_added else reversed(versions)

    def calls(version, items):
        token = graft.secret("token", env="TOKEN")
        return [version(item, token).undo(version, item, "") for item in items]

    assert await replay_calls(local, lambda: calls(old, "ab"), lambda: calls(new, "ba"), release) is None
    assert await local.result() == ["b", "a"]


async def test_a_decorator_does_not_hide_a_changed_argument(local):
    decorated = task(traced(reserve.function))
    error = await replay_calls(local, lambda: [reserve("a", "b")], lambda: [decorated("b", "a")])
    assert '`item` was "a", and is now "b"' in error.title


@task
@traced
def locate(ctx, item):
    return f"{ctx.step} {item}"


@flow
async def locating():
    return await locate("mug")


async def test_a_decorated_task_gets_its_context_and_positional_arguments(local):
    await local.start(locating)
    assert await local.result() == "locate mug"


@dataclasses.dataclass
class Paid:
    cents: int


@flow
async def invoicing():
    cls = edited(Paid, probe.values.get("class"))
    first = await signal("first", returns=cls)
    return first.cents + (await signal("second", returns=cls | None)).cents


@any_release
@pytest.mark.parametrize("has_alias", [True, False])
async def test_the_class_of_a_signal_can_be_renamed_with_an_alias(local, monkeypatch, release, has_alias):
    await local.start(invoicing)
    await local.runs.signal("r", "first", {"cents": 1})
    await local.reach("second")
    payment = probe.values["class"] = dataclasses.make_dataclass("Payment", [("cents", int)])
    payment.__module__ = __name__
    monkeypatch.setattr(this_module, "Payment", payment, raising=False)
    if has_alias:
        monkeypatch.setattr(this_module, "Paid", payment)
    await ship(local, release)
    await local.runs.signal("r", "second", {"cents": 2})
    error = await parked_error(local)
    if has_alias:
        assert error is None
        assert await local.result() == 3
    else:
        assert "`Payment`" in error.title


@task(name="send")
def deliver() -> int:
    return 1


@flow
def planning():
    return deliver()


@flow
async def awaiting():
    return await deliver()


@pytest.mark.parametrize("main", [planning, awaiting])
def test_a_declared_name_names_the_step(main):
    assert play(main).steps["send"] == "succeeded"


@pytest.mark.parametrize("name", ["mail.send", "", 1])
def test_an_invalid_name_is_refused(name):
    with pytest.raises(Misuse, match="cannot be the `name` of a task"):
        task(name=name)(print)
