"""Undos, checks and hooks inherit `retry`, `timeout` and `uses` from their tasks, where that is safe."""

import pytest
import trio

import graft
from graft import App, Context, Retry, flow, task
from graft.statuses import CHECK_INCONCLUSIVE
from graft.use_cases.flows.flow_objects import compile_object
from tests.async_flows.sites import local, probe, steady_clock  # noqa: F401
from tests.support.waiting import pause, until

# ruff: noqa: F811

app = App("inheriting")
QUICK = Retry(3, initial="1ms")
POOLS = {"bank": 1}


@task(retry=QUICK, timeout="1s", uses={"bank": 1}, event_loop="trio")
async def stubborn(ctx: Context) -> str:
    """Hang, then fail, then succeed. The timeout and the retries are both needed."""
    probe.calls.append(ctx.attempt)
    if ctx.attempt == 1:
        await trio.sleep_forever()
    if ctx.attempt == 2:
        raise RuntimeError("busy")
    return "found"


@task
def book() -> None: ...


@task
def ship() -> None:
    raise ValueError("out of stock")


@task(effect="once", check=stubborn, timeout="1s", uses={"bank": 1}, event_loop="trio")
async def charge() -> str:
    await trio.sleep_forever()


@flow(resources=POOLS)
async def async_undo():
    await book().undo(stubborn)
    await ship()


@flow(resources=POOLS)
def dag_undo():
    ship().after(book().undo(stubborn))


@flow(resources=POOLS)
async def async_check():
    await charge()


@flow(resources=POOLS)
def dag_check():
    charge()


@flow(resources=POOLS, on={"failure": stubborn})
async def async_hook():
    await ship()


@flow(resources=POOLS, on={"failure": stubborn})
def dag_hook():
    ship()


@flow
async def without_the_pool():
    await book().undo(stubborn)
    await ship()


@pytest.mark.parametrize(
    "function",
    [async_undo, dag_undo, async_check, dag_check, async_hook, dag_hook, without_the_pool],
    ids=lambda function: function.__name__,
)
async def test_it_times_out_and_is_retried_as_its_task_declares(local, function):
    view = await local.end(await local.start(function))
    assert view.status == ("succeeded" if "check" in function.__name__ else "failed")
    await until(lambda: probe.calls == [1, 2, 3])


@app.task(uses={"till": 1}, resources={"till": 1})
async def refund() -> None:
    probe.calls.append("begin")
    await pause(1)
    probe.calls.append("end")


@flow
async def async_refunds():
    await hold.map([1, 2]).undo(refund)
    await ship()


@flow
def dag_refunds():
    ship().after(hold.map([1, 2]).undo(refund))


@task
def hold(seat: int) -> None: ...


@pytest.mark.parametrize("function", [async_refunds, dag_refunds], ids=["async", "dag"])
async def test_undos_share_a_pool_that_only_their_task_declares(local, function):
    await local.fail(function)
    assert probe.calls == ["begin", "end"] * 2


def revert() -> None: ...


def compile_undo(declared, own=None, **settings):
    @flow(**settings)
    def saga():
        book().undo(task(**declared)(revert), **own or {})

    compiled = compile_object(saga)
    return compiled.plan.root.nodes[0].undo, [warning.code for warning in compiled.warnings]


def test_its_own_options_override_those_of_the_task_and_those_the_defaults():
    defaults = {"retry": Retry(9), "timeout": "9s"}
    undo, warnings = compile_undo({"retry": Retry(2), "timeout": "2s"}, {"timeout": "1s"}, defaults=defaults)
    assert (undo.retry.attempts, undo.timeout_ms, warnings) == (2, 1000, [])


def test_a_once_undo_inherits_a_policy_that_lists_its_errors():
    undo, warnings = compile_undo({"effect": "once", "retry": Retry(5, on=["python.Busy"])})
    assert (undo.retry.on, warnings) == (("python.Busy",), [])


@pytest.mark.parametrize(
    ("declared", "own", "settings"),
    [
        ({"retry": Retry(5), "effect": "once"}, {}, {}),
        ({"retry": Retry(5)}, {"effect": "once"}, {}),
        ({"timeout": graft.expression("params.limit")}, {}, {}),
        ({"uses": {"bank": 1}}, {}, {}),
        ({"uses": {"bank": 2}}, {}, {"resources": POOLS}),
    ],
    ids=["once task", "once call", "computed timeout", "unknown pool", "small pool"],
)
def test_an_option_that_would_break_the_undo_only_warns(declared, own, settings):
    undo, warnings = compile_undo(declared, own, **settings)
    assert (undo.retry, undo.timeout_ms, undo.uses, warnings) == (None, None, (), ["GR615"])


@task(retry=Retry(2, initial="1ms", then="pause"))
def unreachable() -> str:
    raise ConnectionError


@flow
async def never_verified():
    await charge.using(check=unreachable, uses={})()


async def test_a_check_that_gives_up_leaves_its_step_to_an_operator(local):
    await local.start(never_verified)
    await local.reach("charge", "uncertain", CHECK_INCONCLUSIVE)
