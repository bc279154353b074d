"""The `priority`, `tenant` and `delay` of the runs that flows and simulated tasks start."""

import math
from datetime import UTC, datetime, timedelta

import pytest

import graft
from graft.api.starts import Start
from graft.errors import UsageError
from graft.testing import play
from tests.async_flows.sites import local, probe, steady_clock  # noqa: F401
from tests.async_flows.test_started_flows import plan_of

# ruff: noqa: F811


@graft.flow(timeout="1m")
async def clock() -> float:
    return graft.now().timestamp()


@graft.flow
async def parent() -> None:
    await graft.astart(clock, id="inherits")
    await graft.astart(clock, id="own", priority=-3, tenant=7)
    await graft.astart(clock, id="reset", priority=0, tenant="")


async def test_started_runs_inherit_unless_they_have_their_own(local):
    await local.runs.start_run(Start(plan_of(local, parent), {}, local.base, "r", priority=5, tenant="acme"))
    await local.end()
    runs = map(local.node.member.host.view.run_by_id, ("inherits", "own", "reset"))
    assert [(run.priority, run.tenant) for run in runs] == [(5, "acme"), (-3, "7"), (0, "")]


@graft.flow
async def digest() -> list:
    return [await graft.signal("item"), await graft.signal("item")]


@graft.flow
async def debounces() -> list:
    for item in (1, 2):
        run = await graft.asignal_with_start(digest, "item", item, alias="d", delay=probe.values["delay"])
    return await run.result()


async def test_a_delayed_run_has_its_alias_and_messages_across_a_crash_and_an_edit(local):
    probe.values["delay"] = "20s"
    await local.start(debounces)
    await local.reach("result_digest")
    probe.values["delay"] = "1s"
    await local.crash()
    delayed = local.view(local.runs.resolve_alias("d"))
    assert (delayed.status, delayed.waiting) == ("queued", None)
    assert delayed.reason.startswith("is delayed until 2027-01-15 ")
    assert await local.result() == [1, 2]
    assert local.view(delayed.run_id).started_at >= delayed.started_at + 20_000


@graft.task
def start_later() -> str:
    return graft.start(clock, delay=timedelta(hours=3)).id


@graft.flow
async def measures() -> list:
    now = graft.now()
    runs = [
        await graft.astart(clock, delay="1h"),
        await graft.astart(clock, delay=now + timedelta(hours=2)),
        await graft.aget_run(await start_later(), clock),
        await graft.astart(clock, delay=-5),
    ]
    return [round((await run.result() - now.timestamp()) / 3600) for run in runs]


def test_play_skips_delays_in_virtual_time():
    assert play(measures, real=True).result() == [1, 2, 3, 0]


def test_play_runs_a_delayed_run_that_nothing_awaits():
    @graft.flow
    async def forgets() -> None:
        await graft.astart(clock, delay="1h")

    assert [run.status for run in play(forgets).others] == ["succeeded"]


@pytest.mark.parametrize(
    ("option", "value"),
    [
        *(("priority", value) for value in (101, "high", True, 1.5)),
        *(("tenant", value) for value in ("x" * 201, "a\n", "\ud800", ["a"])),
        *(("delay", value) for value in ("soon", "2030-01-01T09:00", math.nan, 1e30, True)),
        ("delay", datetime.max.replace(tzinfo=UTC)),
    ],
    ids=lambda value: ascii(value)[:20],
)
def test_invalid_options_start_nothing(option, value, tmp_path):
    with pytest.raises(UsageError, match=f"`{option}` "):
        graft.start(clock, data=tmp_path / "data", **{option: value})
    assert not (tmp_path / "data").exists()
