"""`graft.testing.play` with async flows, functions as mocks, real tasks and scripted answers."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from enum import Enum
from unittest import mock

import pydantic
import pytest
import trio

import graft
from graft import approval, flow, http, shell, signal, sleep, task
from graft.errors import GraftError, InvalidFlow, UsageError
from graft.testing import Approval, Declined, Signal, play

DAY = 86_400


class CardDeclined(Exception):
    def __init__(self, card: str, *, code: int):
        super().__init__(f"{card} was declined")
        self.card, self.code = card, code


class Tier(Enum):
    GOLD = 1
    BASIC = 2


@dataclass(frozen=True)
class Hold:
    id: int
    price: Decimal
    tier: Tier = Tier.BASIC


class Customer(pydantic.BaseModel):
    name: str
    scores: dict[int, tuple[float, bool]]


def gateway():
    return "real gateway"


@task
def reserve(item: str) -> Hold:
    return Hold(7, Decimal("1.10"))


@task
def release(hold):
    return None


@task
def charge(card: str, amount: Decimal = Decimal(1)) -> str:
    return gateway()


@task
def notify(text: str) -> None:
    pass


@flow
async def order(item: str = "pen") -> str:
    hold = await reserve(item).undo(release)
    try:
        with graft.fail_after("3d"):
            while True:
                try:
                    return await charge(await signal("card"), hold.price)
                except CardDeclined as error:
                    await notify(f"{error.card}: {error.code}")
    finally:
        await notify("closed")


@flow
def bill():
    return charge("visa")


def accept_amex(card, amount):
    if card != "amex":
        raise CardDeclined(card, code=51)
    return f"paid {amount!r}"


def test_functions_replace_tasks_and_signals_arrive_on_time():
    answers = [Signal("card", "visa"), Signal("card", "amex", at="2d")]
    run = play(order, mock={charge: accept_amex}, real=True, answers=answers)
    assert run.result() == "paid Decimal('1.10')"
    assert [call.step for call in run.calls] == ["reserve", "charge", "notify", "charge", "notify"]
    assert run.arguments(notify) == run.arguments("notify") == [{"text": "visa: 51"}, {"text": "closed"}]
    assert run.calls[3].seconds == pytest.approx(2 * DAY, abs=1)
    assert (run.attempts(charge), run.count(charge), run.count("reserve.undo")) == (2, 1, 0)
    assert run.in_order(reserve, charge)
    assert not run.in_order(charge, reserve)


def test_a_deadline_raises_and_the_steps_are_undone():
    undo = mock.Mock(return_value=None)
    run = play(order, mock={"release": undo}, real=True, answers=[Signal("card", "amex", at="4d")])
    with pytest.raises(TimeoutError):
        run.result()
    undo.assert_called_once_with(Hold(7, Decimal("1.10")))
    assert (run.status, run.count(charge)) == ("failed", 0)
    assert run.seconds == pytest.approx(3 * DAY, abs=2)


@pytest.mark.parametrize("tested", [order, bill])
def test_patches_take_effect_in_real_tasks(tested):
    with mock.patch(f"{__name__}.gateway", return_value="fake gateway"):
        assert play(tested, real=True).result() == "fake gateway"
    assert play(tested, mock={"charge": {"real": True}}).result() == "real gateway"
    assert play(tested).result() == "text"


def test_a_dag_flow_takes_functions_and_raises_their_exceptions():
    assert play(bill, mock={charge: lambda card: card.upper()}).result() == "VISA"
    with pytest.raises(CardDeclined, match="visa was declined"):
        play(bill, mock={"charge": lambda card: accept_amex(card, 1)}).result()
    assert play(bill).arguments(charge) == [{"card": "visa"}]


def test_an_injected_error_is_caught_by_its_class():
    run = play(order, mock={charge: {"errors": [CardDeclined], "returns": "ch_1"}})
    assert run.result() == "ch_1"
    assert run.arguments(notify)[0] == {"text": "text: 1"}


def test_generated_and_given_results_have_the_annotated_types():
    @task
    def customer() -> Customer | None: ...

    @task
    def untyped(): ...

    @flow
    async def types():
        return await reserve("a"), await customer(), await untyped()

    hold, person, _ = play(types).result()
    assert hold == Hold(1, Decimal(1), Tier.GOLD)
    assert person == Customer(name="text", scores={1: (1.0, True), 2: (2.0, True)})
    given = {"reserve": {"returns": {"id": 3, "price": "2.50"}}, "untyped": {"returns": (1, Decimal(2))}}
    assert play(types, mock=given).result()[::2] == (Hold(3, Decimal("2.50")), (1, Decimal(2)))
    with pytest.raises(UsageError, match="mocked result of `reserve` does not match"):
        play(types, mock={"reserve": {"returns": "hold"}})


def test_a_typed_signal_is_generated_or_converted():
    @flow
    async def receive():
        return await signal("customer", returns=Customer)

    ann = Customer(name="Ann", scores={7: (0.5, False)})
    assert play(receive, answers=[Signal("customer", ann)]).result() == ann
    assert play(receive).result().name == "text"


def test_a_real_task_has_a_scratch_directory():
    @task
    def write(ctx: graft.Context):
        return (ctx.scratch / "a").write_text("abc")

    @flow
    async def writes():
        return await write()

    assert play(writes, real=True).result() == 3


def test_an_endless_flow_runs_until_the_given_time():
    @flow
    async def subscription(month: int = 1):
        await notify(f"month {month}")
        await sleep("30d")
        graft.restart(month=month + 1)

    run = play(subscription, until=timedelta(days=100))
    assert [call["text"] for call in run.arguments(notify)] == ["month 1", "month 2", "month 3", "month 4"]
    with pytest.raises(GraftError, match="the run is running"):
        run.result()


def test_approvals_are_answered_in_order():
    @flow
    async def review():
        start = graft.now()
        try:
            await approval("Ship?")
        except graft.Rejected:
            form = await approval("Ship fewer?", fields={"count": "int"})
            return form["count"], (graft.now() - start).days

    answers = [Approval(approved=False, at="1h"), Approval(fields={"count": 2}, at="49h")]
    assert play(review, answers=answers).result() == (2, 2)
    assert play(review).result() is None
    assert play(review, answers=[]).status == "running"
    with pytest.raises(UsageError, match="count"):
        play(review, answers=[answers[0], Approval(fields={"count": "two"})])
    with pytest.raises(UsageError, match="unknown step `aproval`"):
        play(review, answers=[Approval("aproval")])


def test_commands_and_requests_are_mocked():
    @flow
    async def deploy():
        version = await shell("git describe")
        try:
            await http("https://example.invalid/a", method="POST", json={"version": version})
        except graft.StepFailed as error:
            return error.type, await http("https://example.invalid/status")

    def server(method, json):
        if method == "POST":
            raise Declined("http.409")
        return {"sent": json}

    run = play(deploy, mock={"shell": lambda command: command.upper(), "http": server}, real=True)
    assert run.result() == ("http.409", {"sent": None})
    assert run.arguments("http")[0]["json"] == {"version": "GIT DESCRIBE"}


@pytest.mark.parametrize(("latency", "winner"), [("29s", "text"), ("31s", None)])
def test_latency_decides_a_race(latency, winner):
    @flow
    async def race():
        with graft.move_on_after("30s"):
            return await charge("visa")

    assert play(race, mock={charge: {"latency": latency}}).result() == winner


def test_sub_flows_and_async_tasks_run_in_process():
    @task
    async def on_trio(ctx: graft.Context, number: int):
        await trio.lowlevel.checkpoint()
        return number, ctx.attempt

    @task
    async def on_asyncio(number: int):
        await asyncio.sleep(0)
        return {number}

    @flow
    async def child(number: int):
        return await on_trio(number), await on_asyncio(number)

    @flow
    async def parent():
        return await asyncio.gather(child(1), bill())

    assert play(parent, real=True).result() == [((1, 1), {1}), "real gateway"]
    mocks = {on_trio: lambda ctx, number: ctx.attempt + number, on_asyncio: mock.AsyncMock(return_value=5)}
    assert play(parent, mock=mocks | {"charge": lambda card: card}).result() == [(2, 5), "visa"]
    with pytest.raises(UsageError, match="cannot mock `child`"):
        play(parent, mock={"child": lambda number: 1})


def test_a_flow_cannot_swallow_the_errors_of_a_test():
    @flow
    async def forgiving():
        try:
            await charge("visa")
        except Exception:
            return "ignored"

    def check(card):
        assert card == "amex"

    with pytest.raises(AssertionError, match="amex"):
        play(forgiving, mock={charge: check})
    with pytest.raises(UsageError, match="does not accept the step's arguments"):
        play(forgiving, mock={charge: lambda: 1})


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"mock": {"chrage": print}}, "unknown step `chrage`"),
        ({"mock": {"chrage": {"returns": "x"}}}, "unknown step `chrage`"),
        ({"mock": {"charge-2": {"returns": "x"}}}, "did you mean `charge`"),
        ({"mock": {charge: "ch_1"}}, "invalid mock for `charge`"),
        ({"mock": {gateway: print}}, "cannot mock"),
        ({"mock": {"charge": {"errors": ["python.Nameless"]}}}, "no exception class is named `Nameless`"),
        ({"mock": {release: {"latency": "1s"}}, "answers": []}, 'use the key "reserve.undo"'),
        ({"mock": {"card": print}}, "cannot mock the wait `card`"),
        ({"answers": ["card"]}, "invalid answer"),
        ({"answers": [Signal("card", at="soon")]}, "invalid time"),
    ],
)
def test_mistakes_in_a_test_are_reported(options, message):
    with pytest.raises((UsageError, InvalidFlow), match=message):
        play(order, **options)


@task(runs_on={"gpu": "*"}, resources={"cpu": 64})
def train() -> int:
    return 1


@flow
async def training() -> int:
    return await train()


def test_a_call_needs_no_matching_member():
    assert play(training, real=True).result() == 1
