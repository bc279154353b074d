"""Signals of the wrong type, and timeouts that have already passed."""

import asyncio
from datetime import timedelta

import pydantic
import pytest
import trio

import graft
from graft import approval, flow, signal, task
from tests.async_flows.sites import eviction, local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import echo, gated

# ruff: noqa: F811


class Payment(pydantic.BaseModel):
    cents: int

    @pydantic.field_validator("cents")
    @classmethod
    def check_cents(cls, cents):
        if cents < 0:
            raise LookupError("no refunds")  # pydantic does not wrap this class
        return cents


TYPES = {"class": int, "text": "int", "table": {"cents": "int"}, "model": Payment}


@flow
async def pays_late(kind: str):
    await gated("busy")
    return await signal("paid", returns=TYPES[kind])


@pytest.mark.parametrize(
    ("kind", "bad", "good", "expected"),
    [
        ("class", "7.99", 799, 799),
        ("text", "7.99", 799, 799),
        ("table", {"cents": "7"}, {"cents": 7}, {"cents": 7}),
        ("model", {"cents": -1}, {"cents": 7}, Payment(cents=7)),
    ],
)
async def test_a_buffered_signal_of_the_wrong_type_is_set_aside(local, kind, bad, good, expected):
    await local.start(pays_late, kind=kind)
    for data in (bad, bad, good):
        await local.runs.signal("r", "paid", data)
    probe.open("busy")
    assert await local.result() == expected
