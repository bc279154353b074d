"""Messages for tasks and options that cannot work as they are written."""

import functools

import pydantic
import pytest

from graft import Retry, approval, flow, signal, task
from graft.testing import play
from graft.worker.kinds.async_flows import FlowCoroutine
from graft_dsl.grammar.units import suggest_rate
from tests.async_flows.sites import local, steady_clock  # noqa: F401
from tests.async_flows.tasks import echo

# ruff: noqa: F811


class Rates:
    rate = 3

    def convert(self, cents):
        return cents * self.rate

    @task
    def send(self, to):
        return to

    @classmethod
    def default(cls):
        return cls.rate


class Answer(pydantic.BaseModel):
    notes: str = ""


convert = task(Rates().convert)
default = task(Rates.default)

MISTAKES = {
    "decorated": (lambda: Rates().send("ann"), "the task `send` is a method", "module-level function"),
    "bound": (lambda: convert(100), "the task `convert` is a method", "module-level function"),
    "undo": (lambda: echo(1).undo(Rates().convert), "the task `convert` is a method", "module-level function"),
    "form": (lambda: approval("Delete?", fields=Answer), "`fields` takes a dict of fields", '{"count": int'),
    "attempts": (lambda: echo(1, retry=Retry(0)), 'or "unlimited"', ""),
    "name": (lambda: signal("order/paid"), "invalid signal name `order/paid`; expected 1 to 255", ""),
    "heartbeat": (lambda: echo(1, heartbeat=-1), "`heartbeat` cannot be negative", "greater than zero"),
}


@flow
async def mistaken(kind: str):
    await MISTAKES[kind][0]()


async def test_the_error_names_the_mistake_and_the_fix(local):
    for kind, (_, problem, hint) in MISTAKES.items():
        error = await local.fail(mistaken, kind, kind=kind)
        assert problem in error.title
        assert hint in error.detail


@flow
async def uses_a_class_method():
    return await default()


async def test_a_class_method_is_a_task(local):
    assert await local.run(uses_a_class_method) == 3


def retries(function):
    """Retry like tenacity, backoff and stamina, which all treat a task as a synchronous function."""

    @functools.wraps(function)
    def wrapper():
        try:
            return function()
        except ConnectionError:
            return function()

    return wrapper


def awaits(function):
    @functools.wraps(function)
    async def wrapper():
        return await function()

    return wrapper


@retries
@task
def above():
    return 1


@task
@retries
def below():
    return 2


@awaits
@task
def awaited():
    return 3


@flow
async def decorated():
    return [await call() for call in (above, above, below, awaited)]


async def test_a_synchronous_decorator_above_a_task_gets_one_warning(local, monkeypatch):
    warnings = []
    monkeypatch.setattr(FlowCoroutine, "warn", lambda _, text: warnings.append(text))
    assert await local.run(decorated) == [1, 1, 2, 3]
    (warning,) = warnings
    assert "above `@task` on `above`" in warning


def cancel(booking=None): ...


def release(ctx=None, *, force=False): ...


def refund(payment=None): ...


@task(undo=cancel)
def book():
    return "booking"


@flow
async def with_undo_options():
    await book()
    await book.using(undo=release)()
    await book.using(undo=refund)()


@flow
async def with_undo_method():
    await book().undo(cancel)


async def test_the_undo_option_warns_that_it_passes_no_result(local, monkeypatch):
    warnings = []
    monkeypatch.setattr(FlowCoroutine, "warn", lambda _, text: warnings.append(text))
    await local.run(with_undo_method, "method")
    assert warnings == []
    await local.run(with_undo_options)
    from_decorator, from_using = warnings
    assert "`booking` is not set: to pass the result, use `.undo(cancel)`" in from_decorator
    assert "`.undo(refund)`" in from_using


@pytest.mark.parametrize("attempts", [None, "unlimited"])
async def test_only_unlimited_retries_go_beyond_three(local, attempts):
    view = await local.end(await local.start(polls, attempts=attempts))
    assert (view.status, local.steps()["poll"].attempt) == (("succeeded", 12) if attempts else ("failed", 3))


@task
def poll(ctx):
    if ctx.attempt < 12:
        raise ConnectionError("not ready")


@flow
async def polls(attempts: str | None):
    await poll(retry=Retry(attempts, initial=0))


@pytest.mark.release
def test_a_simulation_stops_a_step_that_retries_forever():
    attempts = []

    def fail():
        attempts.append(1)
        raise ConnectionError("never ready")

    assert play(polls_forever, mock={poll: fail}).status == "running"
    assert len(attempts) <= 1001


@flow
async def polls_forever():
    await poll(retry=Retry("unlimited"))


@pytest.mark.parametrize(
    ("rate", "suggestion"), [("2/10s", '"12/m"'), ("1/7s", '"12342/d"'), ("2/0s", None), ("x", None)]
)
def test_a_count_per_duration_is_translated_to_a_rate(rate, suggestion):
    hint = suggest_rate(rate)
    assert hint is None if suggestion is None else suggestion in hint
