"""The arguments of a sub-flow's call that are not params of the sub-flow: those of its undo, and secrets."""

import pytest

import graft
from graft import flow, secret, task
from tests.async_flows.sites import local, probe, steady_clock  # noqa: F401
from tests.async_flows.tasks import ShopError, echo, revert

# ruff: noqa: F811


@task
def mark(label: str) -> str:
    probe.calls.append(f"mark {label}")
    return label


@task
def mark_result(result: int, label: str) -> None:
    probe.calls.append(f"mark {label} {result}")


@task
def mark_all(*labels: str) -> None:
    probe.calls.append(f"mark {' '.join(labels)}")


@flow
async def async_child(n: int = 1) -> int:
    return await echo(n)


@flow
async def restarting_child(n: int = 1, is_first: bool = True) -> int:
    if is_first:
        graft.restart(is_first=False)
    return await echo(n)


@flow
def dag_child(n: int = 1) -> int:
    return echo(n)


@flow
def marking_dag():
    return mark("inner") + "!"


CHILDREN = {"async": async_child, "restarting": restarting_child, "dag": dag_child}
UNDOS = {
    "optional": (lambda child: child().undo(revert, "outer"), ["undo outer"]),
    "required": (lambda child: child().undo(mark, "outer"), ["mark outer"]),
    "keyword": (lambda child: child().undo(mark, label="outer"), ["mark outer"]),
    "result": (lambda child: child(2).undo(mark_result, label="outer"), ["mark outer 2"]),
    "variadic": (lambda child: child().undo(mark_all, "a", "b"), ["mark a b"]),
    "map": (lambda child: child.map([1, 2]).undo(mark, "outer"), ["mark outer", "mark outer"]),
}


@flow
async def saga(child: str, undo: str):
    await UNDOS[undo][0](CHILDREN[child])
    raise ShopError


@pytest.mark.parametrize("child", CHILDREN)
async def test_the_undo_of_a_sub_flow_gets_its_arguments(local, child):
    for undo, (_, expected) in UNDOS.items():
        probe.reset()
        error = await local.fail(saga, undo, child=child, undo=undo)
        assert error.type.endswith("ShopError"), (undo, error)
        assert [call for call in probe.calls if isinstance(call, str)] == expected


@flow
async def shares_a_task():
    await echo(await marking_dag().undo(mark, "outer"))
    raise ShopError


async def test_the_undo_may_also_be_a_step_of_the_sub_flow(local):
    await local.fail(shares_a_task)
    assert probe.calls == ["mark inner", "inner!", "mark outer"]


@flow
async def lacks_an_argument():
    await async_child().undo(mark_result)


async def test_an_undo_that_lacks_an_argument_is_refused(local):
    assert "`label`" in (await local.fail(lacks_an_argument)).title
    assert probe.calls == []


@flow
async def passes_a_secret(child: str):
    await CHILDREN[child](secret("TOKEN"))


@pytest.mark.parametrize("child", ["async", "dag"])
async def test_a_declared_secret_is_refused_as_a_param(local, child):
    error = await local.fail(passes_a_secret, child=child)
    assert f"the sub-flow `{child}_child` cannot take a `graft.secret` as its param `n`" in error.title
    assert "inside the sub-flow" in repr(error)
    assert "test_sub_flow_arguments.py:" in repr(error)


@task
def measure(token) -> None:
    probe.calls.append(len(token.reveal()))


@flow
async def undoes_with_a_secret():
    await async_child().undo(measure, secret("TOKEN"))
    raise ShopError


async def test_the_undo_of_a_sub_flow_can_take_a_secret(local, monkeypatch):
    monkeypatch.setenv("TOKEN", "confidential")
    await local.fail(undoes_with_a_secret)
    assert probe.calls == [1, len("confidential")]


@task(retries=3)
def misspelt() -> None: ...


@flow
async def starts_with_an_invalid_option():
    await misspelt()


@flow
async def calls_a_flawed_flow():
    await starts_with_an_invalid_option.using(name="child")()


async def test_an_invalid_option_in_the_first_call_of_a_sub_flow_does_not_fail_its_caller(local):
    await local.start(calls_a_flawed_flow)
    assert "`retries`" in (await local.reach("child/flow", reason="gave up")).error.title
