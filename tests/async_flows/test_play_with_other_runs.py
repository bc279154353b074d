"""`graft.testing.play` with requests, published state, streams, mocked flows and cooperating runs."""

from pathlib import Path
from typing import Annotated

import pytest

import graft
from graft import flow, signal, task
from graft.errors import GraftError, RequestRejected, RunConflict, UnknownFlow, UsageError
from graft.testing import Approval, OtherRun, Request, Signal, play
from tests.async_flows import cooperating_flows as flows

DAY = 86_400


def marked_line(name):
    lines = Path(flows.__file__).read_text().splitlines()
    return f"flows.py:{next(number for number, line in enumerate(lines, 1) if line.endswith(f'# {name}'))}"


# Requests, state and streams


def test_requests_get_their_replies_in_order():
    requests = [Request("add", 5), Request("add", -500, at="1h"), Request("add", "x", at="2h"), Request("other")]
    run = play(flows.account, answers=requests)
    assert [reply.status for reply in run.replies] == ["replied", "pending", "rejected", "invalid"]
    assert run.replies[0].result() == 105
    assert run.state == {"balance": 105}
    with pytest.raises(RequestRejected, match="insufficient funds"):
        run.replies[2].result()
    with pytest.raises(GraftError, match="no reply yet"):
        run.replies[1].result()


def test_a_request_that_the_run_does_not_answer_before_it_ends_is_a_conflict():
    run = play(flows.doubler, answers=[Request("double", 4), Request("double", 5), Request("double", 6, at="1d")])
    assert [(reply.data, reply.status) for reply in run.replies] == [
        (4, "replied"),
        (5, "unanswered"),
        (6, "unanswered"),
    ]
    with pytest.raises(RunConflict):
        run.replies[2].result()


def test_a_signal_in_place_of_a_request_is_an_error():
    with pytest.raises(UsageError, match="is a request, not a signal"):
        play(flows.doubler, answers=[Signal("double", 4)])
    assert play(flows.doubler, answers=[Signal("request:double", 4)]).replies[0].value == 8


def test_the_stream_lacks_the_chunks_of_a_repeated_attempt():
    @task(retry={"attempts": 2})
    def speak(ctx) -> None:
        ctx.emit({"attempt": ctx.attempt})
        if ctx.attempt == 1:
            raise ConnectionError

    @flow
    async def speaker() -> None:
        await speak()

    assert play(speaker, real=True).stream == ({"attempt": 2},)
    assert play(speaker, mock={speak: lambda ctx: ctx.emit("mocked")}).stream == ("mocked",)


# Mocked flows


@flow
async def calls_shipment() -> str:
    return await flows.shipment("pen")


@flow
def dag_calls_shipment():
    return flows.shipment("pen")


@pytest.mark.parametrize("caller", [calls_shipment, dag_calls_shipment, flows.awaits_shipment])
def test_a_function_replaces_a_sub_flow_or_a_started_run(caller):
    run = play(caller, mock={flows.shipment: lambda item: f"fake {item}"})
    assert run.result() == "fake pen"
    assert run.arguments(flows.shipment) == [{"item": "pen"}]
    assert run.count(flows.pack) == 0
    assert run.seconds < DAY


def test_a_mocked_flow_can_be_slow_or_fail():
    run = play(flows.awaits_shipment, mock={flows.shipment: {"returns": "late", "latency": "3d"}})
    assert run.result() == "late"
    assert run.seconds == pytest.approx(3 * DAY, abs=5)

    def fail(item):
        raise KeyError(item)

    with pytest.raises(KeyError):
        play(calls_shipment, mock={flows.shipment: fail}).result()
    with pytest.raises(graft.RunFailed) as raised:
        play(flows.awaits_shipment, mock={flows.shipment: fail}).result()
    assert isinstance(raised.value.__cause__, KeyError)


def test_dag_flows_are_run_or_mocked():
    run = play(flows.runs_dag_flows, real=True)
    assert run.result() == ["box of pen", "box of ink", {"first": "box of cap", "second": "box of cap"}]
    assert run.other(flows.label).result() == "box of ink"
    mock = {flows.label: str.upper, flows.labels: {"returns": {"first": "1", "second": "2"}}}
    assert play(flows.runs_dag_flows, mock=mock).result() == ["PEN", "INK", {"first": "1", "second": "2"}]


def test_a_flow_file_is_mocked(tmp_path):
    file = tmp_path / "greet.toml"
    file.write_text('[params]\nname.type = "string"\n[nodes.a]\nrun = "echo"\n[outputs]\ntext = "${ a.out }"\n')
    greet = flow(str(file))

    @flow
    async def caller() -> dict:
        return await greet(name="ann")

    assert play(caller, mock={greet: lambda name: {"text": name}}).result() == {"text": "ann"}


def test_a_fake_flow_answers_requests():
    @flow
    async def generous(balance: int = 0) -> None:
        async for request in graft.requests("add"):
            await request.reply(1_000)

    assert play(flows.transfer, mock={flows.account: generous}).result() == 1_000
    with pytest.raises(UsageError, match="same params"):
        play(flows.transfer, mock={flows.account: flows.collector})


# Other runs


def test_accounts_get_only_the_requests_of_the_flow_and_may_wait_forever():
    run = play(flows.transfer)
    assert run.result() == 130
    assert [(other.status, other.state) for other in run.others] == [
        ("running", {"balance": 70}),
        ("running", {"balance": 130}),
    ]
    assert [(reply.data, reply.value) for reply in run.other("a").replies] == [(-30, 70)]
    assert run.other("@b").alias == "b"
    with pytest.raises(UsageError, match="several runs"):
        run.other(flows.account)


def test_a_started_run_continues_after_its_starter():
    run = play(flows.order, real=True)
    shipment = run.other(run.result())
    assert shipment.result() == "box of pen"
    assert shipment.arguments(flows.pack) == [{"item": "pen"}]
    assert shipment.count(flows.pack) == run.count(flows.pack) == 1
    assert shipment.steps["pack"] == "succeeded"
    assert "pack" not in run.steps
    assert play(flows.order, until="1d").other(flows.shipment).status == "running"


def test_a_signal_that_a_run_sends_is_not_invented():
    assert play(flows.listens).result() == "from the child"


def test_a_signal_that_no_run_sends_is_invented():
    assert isinstance(play(flows.awaits_delivery).result(), str)
    assert play(flows.paid_later).result() == 105


def test_a_wrongly_invented_signal_is_an_error():
    with pytest.raises(UsageError, match="`name`, which a run sends too"):
        play(flows.names_later)
    assert play(flows.names_later, answers=[Signal("go", at="1h")]).result() == ["a", "b"]


@pytest.mark.parametrize("to", ["@parcel", flows.delivery])
def test_answers_are_addressed_to_another_run(to):
    answers = [Signal("delivered", "door", to=to), Approval("release", at="2d", to=to)]
    run = play(flows.awaits_delivery, answers=answers)
    assert run.result() == "door"
    assert run.seconds == pytest.approx(2 * DAY, abs=5)


def test_a_request_reaches_another_run_after_the_main_one_has_ended():
    run = play(flows.transfer, answers=[Request("add", 1, at="1d", to="a")])
    assert run.other("a").replies[-1].value == 71
    with pytest.raises(UsageError, match="no run `c`"):
        play(flows.transfer, answers=[Request("add", 1, to="c")])


def test_the_seed_varies_the_order_of_messages_reproducibly():
    orders = [play(flows.race, seed=seed).result() for seed in range(6)]
    assert {tuple(order) for order in orders} == {("a", "b"), ("b", "a")}
    assert play(flows.race, seed=orders.index(["b", "a"])).result() == ["b", "a"]


@pytest.mark.parametrize(
    "name", ["deadlocks", "leaves_a_deadlock", pytest.param("deadlocks_beside_a_heartbeat", marks=pytest.mark.release)]
)
def test_a_cycle_of_waits_is_an_error_with_its_lines(name):
    with pytest.raises(GraftError, match="wait for each other forever") as raised:
        play(getattr(flows, name))
    assert f"{marked_line('awaits')} for the end of `asks_parent.1`" in str(raised.value)
    assert f"{marked_line('asks')} for a reply from" in str(raised.value)


def test_a_cycle_includes_concurrency_keys():
    with pytest.raises(GraftError, match="concurrency key") as raised:
        play(flows.exclusive)
    assert marked_line("holds") in str(raised.value)
    with pytest.raises(GraftError, match=f"{marked_line('queues')} for the concurrency key `locked`, held by `run`"):
        play(flows.calls_locked)


def test_a_timer_breaks_a_cycle():
    assert play(flows.breaks_the_cycle).status == "succeeded"


def test_an_endless_run_does_not_keep_the_test_going():
    run = play(flows.starts_a_heartbeat)
    assert (run.status, run.other("@heartbeat").status) == ("succeeded", "running")
    assert run.seconds < DAY


def test_a_failure_that_no_run_awaits_is_raised():
    with pytest.raises(GraftError, match="no run has awaited it") as raised:
        play(flows.forgets)
    assert isinstance(raised.value.__cause__, ValueError)
    with pytest.raises(ValueError, match="out of stock"):
        play(flows.forgets, allow_failed_runs=True).other(flows.broken).result()
    assert play(flows.handles).result() == "handled"


def test_a_missing_run_must_be_supplied_or_declared_absent():
    with pytest.raises(UsageError, match=f"no run `stock`.*{marked_line('addresses')}") as raised:
        play(flows.reserves)
    assert 'OtherRun(FLOW, id="stock")' in raised.value.hint
    assert play(flows.reserves, others=[]).result() == -1
    assert play(flows.reserves, others=[OtherRun(flows.account, {"balance": 3}, id="stock")]).result() == 2


@pytest.mark.parametrize(
    ("others", "problem"),
    [
        ([OtherRun(flows.account)], "either an `id` or an `alias`"),
        ([OtherRun(flows.account, id="a")] * 2, "two of the other runs"),
        ([OtherRun(flows.shipment, id="a")], "item"),
        ([flows.account], "invalid other run"),
    ],
)
def test_invalid_other_runs_are_refused(others, problem):
    with pytest.raises(UsageError, match=problem):
        play(flows.reserves, others=others)


def test_a_deployed_flow_must_be_supplied_or_declared_absent():
    with pytest.raises(UsageError, match="no deployed flow `shipment`"):
        play(flows.starts_by_name)
    with pytest.raises(UnknownFlow):
        play(flows.starts_by_name, deployed=[]).result()
    assert play(flows.starts_by_name, deployed=[flows.shipment], real=True).result() == "box of pen"


def test_the_flows_of_an_app_cooperate_without_it(tmp_path):
    app = graft.App("cooperating", data=tmp_path / "data")

    @app.flow
    async def echo(password: Annotated[str, graft.Param(secret=True)]) -> str:
        return await signal("text")

    @app.flow
    async def speaker() -> str:
        run = await graft.asignal_with_start(echo, "text", "hi", alias="echo", params={"password": "hunter2"})
        return await run.result()

    assert play(speaker).result() == "hi"
    assert not (tmp_path / "data").exists()


@flow
async def pager() -> str:
    return await signal("ack", timeout="1h", on_timeout="skip") or "unattended"


@flow
async def ticket() -> str:
    return await graft.arun(pager)


def test_a_signal_that_only_another_run_waits_for_needs_its_address():
    with pytest.raises(UsageError, match="only another run waited for it"):
        play(ticket, answers=[Signal("ack", "bob", at="5m")])
    assert play(ticket, answers=[Signal("ack", "bob", at="5m", to=pager)]).result() == "bob"
