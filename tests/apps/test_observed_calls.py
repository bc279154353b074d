"""A task's name, arguments, and result or exception, as `around_step` sees them."""

import functools
from contextlib import asynccontextmanager, contextmanager

import pytest

import graft
from graft.testing import play

pytestmark = pytest.mark.slow

app = graft.App("site")
seen = []
effects = []


@app.around_step
@asynccontextmanager
async def observe(ctx):
    assert ctx.result is None
    name = ctx.function_name.removeprefix(f"{__name__}.")
    try:
        yield
    except BaseException as error:
        seen.append((name, ctx.args, ctx.kwargs, ctx.result, type(error)))
        raise
    seen.append((name, ctx.args, ctx.kwargs, ctx.result))


@app.around_step
@contextmanager
def meddle(ctx):
    ctx.kwargs.clear()
    yield
    if ctx.result == "unwelcome":
        raise OSError("the hook has failed")


def passing_through(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


@app.task(name="renamed")
def export(ctx, job_id: int, kind: str = "tar") -> str:
    return f"{job_id}.{kind}"


@app.task
async def divide(number: int, /, by: int) -> float:
    return number / by


@app.task
@passing_through
async def decorated(first: int, second: int) -> int:
    return first + second


@app.task(retry=graft.Retry(2, initial="1ms"))
def unwelcome() -> str:
    effects.append("done")
    return "unwelcome"


@graft.task
def log_in(token: graft.Secret) -> None: ...


@app.flow
async def nightly() -> None:
    await export(7)
    await divide(6, 3)


@app.flow
async def secretive() -> None:
    await log_in(graft.secret("SITE_TOKEN"))


@pytest.fixture(scope="module")
def tested():
    with app.testing():
        yield


@pytest.fixture(autouse=True)
def forget():
    seen.clear()


CALLS = [("export", (), {"job_id": 7}, "7.tar"), ("divide", (6,), {"by": 3}, 2.0)]


def test_a_hook_sees_the_same_call_in_a_run_of_its_own_and_in_a_flow(tested):
    export.enqueue(7).result()
    divide.enqueue(6, 3).result()
    nightly.enqueue().result()
    assert seen == CALLS * 2


def test_behind_a_decorator_the_arguments_are_as_the_caller_has_passed_them(tested):
    decorated.enqueue(1, second=2).result()
    assert seen == [("decorated", (1,), {"second": 2}, 3)]


def test_a_hook_sees_the_exception(tested):
    with pytest.raises(graft.RunFailed):
        divide.enqueue(1, 0).result()
    assert seen == [("divide", (1,), {"by": 0}, None, ZeroDivisionError)]


def test_a_secret_stays_wrapped(tested, monkeypatch):
    monkeypatch.setenv("SITE_TOKEN", "hunter2-hunter2")
    secretive.enqueue().result()
    assert isinstance(seen[0][2]["token"], graft.Secret)
    assert "hunter2" not in repr(seen)


def test_a_hook_that_raises_after_the_task_fails_the_attempt(tested):
    with pytest.raises(graft.RunFailed, match="the hook has failed"):
        unwelcome.enqueue().result()
    assert effects == ["done"] * 2
    assert seen == [("unwelcome", (), {}, "unwelcome", OSError)] * 2


def test_a_hook_sees_the_real_tasks_of_a_played_flow():
    assert play(nightly, real=True).status == "succeeded"
    assert seen == CALLS


@app.task
def leave() -> None:
    raise SystemExit(3)


def test_a_hook_sees_an_exit(tested):
    with pytest.raises(graft.RunFailed):
        leave.enqueue().result()
    assert seen == [("leave", (), {}, None, SystemExit)]
