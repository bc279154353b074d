"""pydantic-ai agents in async flows, with scripted models: crashes, approvals, errors, options and mocks."""

import asyncio
import subprocess
import sys
import threading
from collections import Counter
from contextvars import ContextVar, copy_context
from dataclasses import dataclass
from datetime import timedelta

import pytest
from pydantic_ai import Agent, ModelHTTPError, ModelRateLimitError, ModelRetry, RunContext, UsageLimitExceeded
from pydantic_ai.capabilities import HandleDeferredToolCalls, Hooks
from pydantic_ai.exceptions import FallbackExceptionGroup
from pydantic_ai.external_events import wait_for_external_event
from pydantic_ai.messages import CustomEvent, ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import DeltaToolCall, FunctionModel
from pydantic_ai.models.test import TestModel

import graft
from graft import Retry, approval, flow, signal, task
from graft.errors import UsageError
from graft.pydantic_ai import _LIVE_EVENTS, GraftDurability, step_context
from graft.testing import Approval, play
from tests.async_flows.releases import releases  # noqa: F401
from tests.async_flows.sites import eviction  # noqa: F401
from tests.pydantic_ai.sites import crash, local, probe, site, steady_clock  # noqa: F401
from tests.support.waiting import until

# ruff: noqa: F811

DAY = 86_400


async def note(call):
    """Record a call. The first one that the test holds never returns."""
    probe.calls.append(call)
    if call in probe.values.get("held", ()) and probe.calls.count(call) == 1:
        await asyncio.Event().wait()


def scripted(*calls, capabilities=(), **options):
    """Return an agent whose model makes `calls` at once, and then answers with their results."""

    async def respond(messages, info):
        await note(f"model {len(messages) // 2 + 1}")
        if len(messages) == 1:
            return ModelResponse([ToolCallPart(name, args) for name, args in calls])
        return ModelResponse([TextPart(", ".join(str(part.content) for part in messages[-1].parts))])

    probe.values["agent"] = Agent(
        FunctionModel(respond), name="shop", capabilities=[*capabilities, GraftDurability(**options)]
    )
    return probe.values["agent"]


@flow
async def ask(waits: bool = False):
    result = await probe.values["agent"].run(probe.values.get("prompt", "hello"))
    if waits:
        await signal("go")
    return result.output


@pytest.mark.release
async def test_a_release_may_edit_the_prompt(local, releases):
    agent = scripted(("pay", {"item": "mug"}), ("pay", {"item": "plate"}), tool_options={"effect": "once"})

    @agent.tool_plain
    async def pay(item: str) -> str:
        await note(item)
        return f"paid for {item}"

    await local.start(ask, waits=True)
    await local.reach("go")
    probe.values.update(release="v2", prompt="Good morning")
    await crash(local)
    await local.runs.signal("r", "go")
    assert await local.result() == "paid for mug, paid for plate"
    assert sorted(probe.calls) == ["model 1", "model 2", "mug", "plate"]


@pytest.mark.matrix
@pytest.mark.parametrize("held", ["model 1", "slow", "model 2", None])
async def test_a_crash_repeats_only_the_interrupted_call(site, held):
    agent = scripted(("price", {"item": "slow"}), ("price", {"item": "mug"}))
    agent.instructions(lambda: "Be brief.")
    probe.values["held"] = [held]

    @agent.tool_plain
    async def price(item: str) -> str:
        await note(item)
        return f"{item} costs {len(item)}"

    await site.start(ask, waits=True)
    await (until(lambda: held in probe.calls) if held else site.reach("go"))
    if held == "slow":
        await site.reach("price-2", "succeeded")  # so the calls are concurrent
    await crash(site)
    await site.runs.signal("r", "go")
    assert await site.result() == "slow costs 4, mug costs 3"
    assert Counter(probe.calls) == Counter(filter(None, ["model 1", "slow", "mug", "model 2", held]))
    assert list(site.steps()) == ["flow", "shop_model", "price", "price-2", "shop_model-2", "go"]


@task
def pay_back(order: str) -> str:
    probe.calls.append("paid")
    return f"refunded {order}"


def refunding():
    @scripted(("refund", {"order": "A1"})).tool_plain(durable=False)
    async def refund(order: str) -> str:
        try:
            await approval(f"Refund {order}?", name="review", timeout="7d")
        except graft.Rejected:
            return "declined"
        return await pay_back(order)


@pytest.mark.parametrize("is_approved", [True, False])
async def test_a_tool_waits_days_for_an_approval(local, eviction, is_approved):
    refunding()
    await local.start(ask)
    await local.reach("review")
    await crash(local, 3 * DAY)
    await (local.runs.approve if is_approved else local.runs.reject)("r", "review")
    assert await local.result() == ("refunded A1" if is_approved else "declined")
    assert probe.calls == ["model 1", *["paid"] * is_approved, "model 2"]


async def test_plain_tools_run_in_concurrent_threads_with_their_own_keys(local):
    barrier = threading.Barrier(2, timeout=60)

    @scripted(("meet", {}), ("meet", {})).tool_plain
    def meet() -> str:
        barrier.wait()
        return step_context().idempotency_key

    assert await local.run(ask) == "r:meet, r:meet-2"


async def test_a_tool_overrides_the_default_options(local):
    agent = scripted(("flaky", {}), ("picky", {}), tool_options={"retry": Retry(2, initial="1ms")})

    @agent.tool_plain(metadata={"graft": {"retry": Retry(3, initial="1ms")}})
    async def flaky() -> int:
        if step_context().attempt < 3:
            raise ConnectionError
        return 3

    @agent.tool_plain
    async def picky() -> str:
        if step_context().attempt < 2:
            raise ConnectionError
        raise ModelRetry("try again")

    assert await local.run(ask) == "3, try again"


async def test_an_interrupted_once_tool_is_resolved_with_a_plain_value(local):
    probe.values["held"] = ["charge"]

    @scripted(("charge", {})).tool_plain(metadata={"graft": {"effect": "once"}})
    async def charge() -> str:
        await note("charge")

    await local.start(ask)
    await until(lambda: "charge" in probe.calls)
    await crash(local)
    await local.reach("charge", "uncertain")
    await local.runs.resolve("r", "charge", "did", '"receipt 7"')
    assert await local.result() == "receipt 7"
    assert probe.calls.count("charge") == 1


@flow
async def several():
    agent = probe.values["agent"]
    results = await asyncio.gather(*(agent.run(prompt) for prompt in probe.values["order"]))
    outputs = dict(zip(probe.values["order"], (result.output for result in results), strict=True))
    await signal("go")
    async with agent.run_stream("c", message_history=results[0].all_messages()) as streamed:
        outputs["c"] = await streamed.get_output()
    with graft.move_on_after("10ms"):
        await agent.run("held")
    return outputs


async def test_runs_keep_their_results_in_any_order_and_can_be_cancelled(local):
    async def respond(messages, info):
        await note(prompt := messages[-1].parts[-1].content)
        return ModelResponse([TextPart(prompt.upper())])

    async def stream(messages, info):
        yield f"after {len(messages) - 1}"

    agent = Agent(FunctionModel(respond, stream_function=stream), name="shop", capabilities=[GraftDurability()])
    agent.output_validator(lambda text: f"{text}.")
    probe.values.update(agent=agent, order="ab", held=["held"])
    await local.start(several)
    await local.reach("go")
    probe.values["order"] = "ba"  # as a set may in another process
    await crash(local)
    await local.runs.signal("r", "go")
    assert await local.result() == {"a": "A.", "b": "B.", "c": "after 2."}
    assert local.statuses()["shop_model-4"] == "cancelled"


@flow
async def limited():
    try:
        await probe.values["agent"].run("hello")
    except ModelHTTPError as error:
        return error.status_code, isinstance(error, ModelRateLimitError)


async def test_a_model_error_is_retried_and_keeps_its_classes(local, eviction):
    async def respond(messages, info):
        await note("model")
        raise ModelHTTPError.for_category(ModelRateLimitError, status_code=429, model_name="m")

    durability = GraftDurability(model_options={"retry": Retry(2, initial="1ms")})
    probe.values["agent"] = Agent(FunctionModel(respond), name="shop", capabilities=[durability])
    assert await local.run(limited) == (429, True)
    assert probe.calls == ["model"] * 2


@flow
async def metered():
    result = await probe.values["agent"].run("hello")
    await pay_back(f"{result.usage.requests} {result.usage.input_tokens} {result.run_id} {result.conversation_id}")
    await signal("go")
    return result.usage.requests


async def test_usage_and_ids_are_the_same_on_replay(local):
    @scripted(("delegate", {}), ("delegate", {})).tool
    async def delegate(ctx: RunContext) -> str:
        return (await Agent(TestModel()).run("help", usage=ctx.usage)).output

    await local.start(metered)
    await local.reach("go")
    await crash(local)
    await local.runs.signal("r", "go")
    assert await local.result() == 4


@dataclass(kw_only=True)
class ProgressEvent(CustomEvent):
    pass


async def test_the_event_of_a_tool_arrives_with_its_result(local):
    hooks, heard = Hooks(), []

    @hooks.on.event(ProgressEvent)
    async def listen(ctx, event):
        heard.append(await pay_back("event"))

    async def respond(messages, info):
        yield {0: DeltaToolCall("work", "{}")} if len(messages) == 1 else "done"

    agent = Agent(FunctionModel(stream_function=respond), name="shop", capabilities=[hooks, GraftDurability()])
    probe.values["agent"] = agent

    @agent.tool
    async def work(ctx: RunContext) -> None:
        await ctx.emit(ProgressEvent())
        probe.values["stream"] = [variable.get() for variable in copy_context() if variable.name == _LIVE_EVENTS]

    await local.start(ask, waits=True)
    await local.reach("go")
    await crash(local)
    await local.runs.signal("r", "go")
    assert await local.result() == "done"
    assert (probe.calls, heard) == (["paid"], ["refunded event"] * 2)
    assert probe.values["stream"] == [None]  # guards the private name
    assert local.steps()["work"].reason == ""


async def test_a_renamed_private_variable_is_reported(local, monkeypatch):
    monkeypatch.setattr("pydantic_ai._enqueue._UNIT_BODIES_RUN_HERE", ContextVar("renamed", default=None))
    scripted(("price", {})).tool_plain(name="price")(lambda: 1)
    assert await local.run(ask) == "1"
    assert local.steps()["price"].reason.startswith("warning: with this release of pydantic-ai")


class BudgetSpent(UsageLimitExceeded):
    pass


@pytest.mark.parametrize(
    ("outcome", "on", "attempts", "error_type"),
    [
        (BudgetSpent("no tokens"), "*", 1, "python.BudgetSpent"),
        (BudgetSpent("no tokens"), "python.BudgetSpent", 3, "python.BudgetSpent"),
        (FallbackExceptionGroup("all", [BudgetSpent("a"), BudgetSpent("b")]), "*", 1, None),
        (FallbackExceptionGroup("all", [BudgetSpent("a"), ConnectionError("b")]), "*", 3, None),
        (object(), "*", 1, "python.UserError"),
    ],
    ids=["subclass", "named", "permanent group", "mixed group", "unserializable"],
)
async def test_a_permanent_error_is_not_retried(local, outcome, on, attempts, error_type):
    @scripted(("mail", {}), tool_options={"retry": Retry(3, initial="1ms", on=[on])}).tool_plain
    async def mail():
        await note("mail")
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    await local.fail(ask)
    assert probe.calls.count("mail") == attempts
    assert error_type in (None, local.steps()["mail"].error.type)


def asking_for_approval(**options):
    async def send_token(ctx, requests, token):
        probe.calls.append("asked")
        probe.values["token"] = token
        probe.values["call"] = requests.approvals[0].tool_call_id

    agent = scripted(("refund", {}), capabilities=[HandleDeferredToolCalls(send_token, **options)])
    agent.tool_plain(name="refund", requires_approval=True)(lambda: "refunded")


async def test_a_resume_token_names_a_signal(site):
    asking_for_approval(name="manager")
    await site.start(ask)
    await site.reach("manager")
    await crash(site, 3 * DAY)
    run_id, _, name = probe.values["token"].rpartition("/")
    await site.runs.signal(run_id, name, {"approvals": {probe.values["call"]: True}})
    assert await site.result() == "refunded"
    assert probe.calls == ["model 1", "asked", "model 2"]


async def test_a_resume_token_times_out(local):
    asking_for_approval(name="manager", timeout=timedelta(days=1))
    await local.start(ask)
    await local.reach("manager")
    await crash(local, 2 * DAY)
    assert "No decision on this tool call arrived" in await local.result()


async def test_an_older_history_still_refuses_the_wait(local, monkeypatch):
    monkeypatch.setattr("graft.engine.calls.HISTORY_VERSION", 0)
    asking_for_approval()
    assert (await local.fail(ask)).type == "python.UserError"


async def test_concurrent_waits_have_their_own_tokens(local, eviction):
    tokens = {}

    @scripted(*(("question", {"to": to}) for to in ("ann", "bob", "bot"))).tool_plain(durable=False)
    async def question(to: str):
        def send_token(token):
            tokens[to] = token
            return "at once" if to == "bot" else None

        return await wait_for_external_event("ask a user", ask=send_token)

    await local.start(ask)
    await until(lambda: len(tokens) == 3 or local.view().error)
    for to in ("bob", "ann"):
        await local.runs.signal(*tokens[to].rsplit("/", 1), f"from {to}")
    assert await local.result() == "from ann, from bob, at once"


@pytest.mark.parametrize(
    ("metadata", "title"),
    [("5s", "must be a dict of step options"), ({"timeuot": 1}, "timeuot"), ({"cache": "1h"}, "cannot have `cache`")],
)
async def test_invalid_options_are_refused(local, metadata, title):
    scripted(("tool", {})).tool_plain(name="tool", metadata={"graft": metadata})(lambda: 1)
    if isinstance(metadata, dict):
        await local.start(ask)
        assert title in (await local.reach("flow", reason="gave up")).error.title
    else:
        assert title in (await local.fail(ask)).title


def test_outside_a_flow_the_agent_runs_as_usual():
    agent = Agent(TestModel(custom_output_text="hi"), name="shop", capabilities=[GraftDurability(stream=True)])
    assert asyncio.run(agent.run("hello")).output == "hi"
    with pytest.raises(UsageError, match="outside a step"):
        step_context()


def test_play_runs_or_mocks_the_steps():
    probe.reset()
    refunding()
    assert play(ask, real=True, answers=[Approval("review", at="2d")]).result() == "refunded A1"
    assert play(ask, mock={"shop_model": lambda: "no"}).result() == "no"
    scripted(("price", {})).tool_plain(name="price")(lambda: 1)
    assert play(ask, real=True, mock={"price": {"returns": 5}}).result() == "5"


def test_a_missing_extra_gives_the_install_command():
    code = "import sys; sys.modules['pydantic_ai'] = None; import graft.pydantic_ai"
    stderr = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False).stderr
    assert stderr.endswith("pip install 'graft-flow[pydantic-ai]'\n")
