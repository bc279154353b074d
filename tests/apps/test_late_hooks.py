"""A user's `late` hook in virtual time: under `app.testing()`, and in the simulator."""

from __future__ import annotations

from datetime import timedelta

import graft
from graft import expression
from graft.testing import play

app = graft.App("late")
alerts = []


@graft.task
def alert(flow: str, count: int, first: list[str]) -> None:
    alerts.append((flow, count, first))


LATE = {
    "after": timedelta(hours=2),
    "python": alert,
    "with": {
        "flow": expression("run.name"),
        "count": expression("run.late.count"),
        "first": expression("run.late.first"),
    },
}


@app.flow(on={"late": LATE})
async def nap(hours: int) -> None:
    await graft.sleep(timedelta(hours=hours))


@app.flow(on={"late": LATE}, concurrency={"rate": "1/d"})
async def mail() -> None: ...


def test_advancing_time_fires_the_hook_of_a_sleeping_flow_and_of_a_queued_one():
    alerts.clear()
    with app.testing():
        nap.using(id="quick").enqueue(1)
        slow = nap.using(id="slow").enqueue(3)
        app.advance("10m")
        mail.using(id="first").enqueue()
        mail.using(id="second").enqueue()
        app.advance("100m")
        assert alerts == []
        app.advance("2d")
        assert alerts == [("nap", 1, ["slow"]), ("mail", 1, ["second"])]
        assert slow.result() is None


def test_play_calls_the_hook_at_the_deadline_of_a_late_run():
    assert not play(nap, params={"hours": 1}).calls
    [call] = play(nap, params={"hours": 3}).calls
    assert (call.step, call.arguments["count"], round(call.seconds)) == ("on.late", 1, 7200)


@graft.flow
async def orders(day: str) -> None: ...


@graft.flow(triggers=[{"flow": ["orders", "clicks"], "match": ["day"]}], on={"late": LATE})
async def report() -> None: ...


def test_play_waits_for_the_deadline_of_an_input_that_never_arrives():
    alerted = []
    mock = {alert: lambda flow, count, first: alerted.append((flow, first))}
    assert play(orders, params={"day": "mon"}, deployed=[report], mock=mock).status == "succeeded"
    assert alerted == [("report", ["day=mon"])]
