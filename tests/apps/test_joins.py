"""A trigger on several flows of an app."""

from datetime import date

import pytest

import graft
from graft import expression
from graft.errors import UsageError

pipeline = graft.App("pipeline")
reported = []
DAY = date(2026, 3, 1)


@graft.task
def publish(day: date, rows: int) -> None:
    reported.append((day, rows))


@pipeline.flow
async def orders(day: date, rows: int) -> int:
    return rows


@pipeline.flow
async def clicks(day: date) -> None:
    await graft.sleep(3600)


PARAMS = {"day": expression("trigger.params.day"), "rows": expression("trigger.runs.orders.outputs.result")}


@pipeline.flow(triggers=[{"flow": ["orders", "clicks"], "match": ["day"], "params": PARAMS}])
async def report(day: date, rows: int) -> None:
    await publish(day, rows)
    await graft.sleep(3600)


def test_late_data_waits_for_the_running_report_in_virtual_time():
    with pipeline.testing():
        graft.start(orders, {"day": DAY, "rows": 1})
        graft.start(clicks, {"day": DAY.isoformat()})
        pipeline.advance("59m")
        assert reported == []
        pipeline.advance("2m")
        assert reported == [(DAY, 1)]
        for rows in (2, 3):
            graft.run(orders, {"day": DAY, "rows": rows})
        pipeline.settle()
        assert reported == [(DAY, 1)]
        pipeline.advance("3h")
        assert reported == [(DAY, 1), (DAY, 3)]


mistaken = graft.App("mistaken")


@mistaken.flow
async def load(when: date) -> None: ...


@mistaken.flow(triggers=[{"flow": ["load"], "match": ["day"]}])
async def total() -> None: ...


def test_an_app_checks_the_matched_params_of_its_own_flows():
    with pytest.raises(UsageError, match="the flow load has no such param"), mistaken.testing():
        mistaken.settle()
