"""`graft schedule` and `graft backfill`: locally, on a server and across crashes."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from graft.api.dynamic_schedules import build_dynamic
from graft.cli.options.cluster import call_service
from graft.service.queries import schedules as schedule_queries
from graft.storage.lock import LockOwner, read_lock_owner
from graft.use_cases.connections.location import Location
from tests.support.background import background_server
from tests.support.commands import Graft
from tests.support.terminals import graft_process
from tests.support.waiting import until_sync

FLOW = """
    name = "report"
    [params.day]
    type = "date"
    [nodes.a]
    run = 'echo "$DAY" | tee -a days; test "$DAY" != 2026-03-02 || test -e fixed'
    env = { DAY = "${ params.day }" }
    [outputs]
    day = "${ a.out }"
    [[schedules]]
    cron = "0 6 * * *"
    tz = "Europe/Amsterdam"
    params = { day = "${ schedule.date }" }
"""
OFTEN = """
    [[schedules]]
    name = "often"
    every = "1s"
    catch_up = "all"
    params = { day = 2026-01-01 }
"""


@pytest.fixture(autouse=True)
def flow(write: Any) -> None:
    write("flow.toml", FLOW)


def listed(graft: Graft, *more: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in graft("schedule", "ls", "--json", *more).out.splitlines()]


def test_local_schedule_lifecycle(graft: Graft) -> None:
    added = graft("schedule", "add", "flow.toml")
    assert added.code == 0
    assert re.search(r"report: 0 6 \* \* \* Europe/Amsterdam, next at .* 06:00:00 \+0[12]00\n", added.err)
    assert "no scheduler is running for .graft" in added.err
    assert graft("schedule", "pause", "report", "--reason", "holidays").code == 0
    (schedule,) = listed(graft)
    assert (schedule["name"], schedule["next_at"], schedule["past"]) == ("report", None, [])
    assert schedule["paused"].endswith(": holidays")
    assert "paused" in graft("schedule", "ls").out
    assert graft("schedule", "resume", "report").code == 0
    (schedule,) = listed(graft)
    assert (schedule["paused"], schedule["next_at"] is None) == (None, False)
    triggered = graft("schedule", "trigger", "report")
    assert (triggered.code, json.loads(triggered.out)["day"][:2]) == (0, "20")
    assert "schedule report, scheduled for 20" in graft("show").out
    assert json.loads(graft("runs", "--json", "--where", "schedule == 'report'").out)["schedule"] == "report"
    assert "overlap skip, catch up none" in graft("schedule", "show", "report").out
    assert graft("schedule", "rm", "report").code == 0
    assert "no schedules" in graft("schedule", "ls").err


def test_next_accepts_file_or_schedule_name(graft: Graft) -> None:
    lines = graft("schedule", "next", "flow.toml", "--count", "3").out.splitlines()
    assert len(lines) == 3
    assert all("06:00:00 +0" in line for line in lines)
    assert not Path(".graft").exists()
    graft("schedule", "add", "flow.toml")
    assert graft("schedule", "next", "report", "--count", "3").out.splitlines() == lines
    assert json.loads(graft("schedule", "next", "report", "--count", "1", "--json").out)["schedule"] == "report"


def test_usage_errors(graft: Graft, write: Any) -> None:
    write("none.toml", "[nodes.a]\nvalue = 1\n")
    write("two.toml", FLOW + OFTEN)
    graft("schedule", "add", "flow.toml")
    for arguments, error in {
        ("schedule", "add", "none.toml"): "none.toml has no schedules",
        ("schedule", "pause", "repot"): "there is no schedule repot\n  did you mean report?",
        ("backfill", "none.toml", "--from", "2026-03-01"): "none.toml has no schedules",
        ("backfill", "two.toml", "--from", "2026-03-01"): "two.toml has several schedules",
        ("backfill", "flow.toml", "--from", "monday"): "--from: monday is not a time",
        ("backfill", "flow.toml", "--from", "0001-01-01"): "more than 10000 scheduled times",
        ("backfill", "flow.toml", "--from", "2026-03-04", "--to", "2026-03-01"): "--from is later than --to",
        ("backfill", "flow.toml", "--from", "9999-01-01"): "--from is later than now",
        ("backfill", "two.toml", "--schedule", "often", "--from", "2026-03-01"): "more than 10000 scheduled times",
    }.items():
        result = graft(*arguments)
        assert (result.code, result.out) == (2, "")
        assert result.err.startswith(f"error: {error}")


def test_backfill_runs_each_scheduled_time_once(graft: Graft) -> None:
    arguments = ("backfill", "flow.toml", "--from", "2026-03-01", "--to", "2026-03-04", "--parallel", "2")
    plan = graft(*arguments, "--plan").out.splitlines()
    assert [line.split("  ") for line in plan] == [
        [f"report@2026-03-0{day}T05:00:00Z", "to run"] for day in range(1, 5)
    ]
    result = graft(*arguments)
    assert result.code == 1
    assert "4 scheduled runs, 1 did not succeed" in result.err
    assert sorted(Path("days").read_text().split()) == [f"2026-03-0{day}" for day in range(1, 5)]
    Path("fixed").touch()
    assert graft("retry", "report@2026-03-02T05:00:00Z").code == 0
    result = graft(*arguments[:4], "--to", "2026-03-05T12:00")
    assert result.code == 0
    assert result.err.count("already existed") == 4
    assert len(Path("days").read_text().split()) == 6


def test_backfill_runs_oldest_first(graft: Graft) -> None:
    Path("turns.toml").write_text(
        'concurrency = { limit = 1 }\nschedules = [{ cron = "@daily", params = { day = "${ schedule.date }" } }]\n'
        'params.day.type = "date"\nnodes.a = { run = "echo $DAY >> turns", env = { DAY = "${ params.day }" } }\n'
    )
    assert graft("backfill", "turns.toml", "--from", "2026-03-01", "--to", "2026-03-20", "--parallel", "20").code == 0
    assert Path("turns").read_text().split() == [f"2026-03-{day:02}" for day in range(1, 21)]


def test_backfill_waits_for_the_rate_of_its_flow(graft: Graft) -> None:
    Path("slow.toml").write_text(
        'concurrency = { rate = "4/s", when_full = "reject" }\nschedules = [{ cron = "@daily" }]\nnodes.a.value = 1'
    )
    result = graft("backfill", "slow.toml", "--from", "2026-03-01", "--to", "2026-03-03", "--parallel", "2")
    assert (result.code, result.err.count("succeeded")) == (0, 3), result.err


def test_backfill_takes_the_name_of_a_schedule(graft: Graft) -> None:
    Path("two.toml").write_text(
        'schedules = [{ name = "am", cron = "0 6 * * *" }, { name = "late-pm", cron = "0 19 * * *" }]\n'
        "nodes.a.value = 1"
    )
    assert graft("deploy", "two.toml").code == 0
    day = ("--from", "2026-03-01", "--to", "2026-03-01", "--plan")
    assert graft("backfill", "two:am", *day).out == "two:am@2026-03-01T06:00:00Z  to run\n"
    assert graft("backfill", "two:late-pm", *day).out == "two:late-pm@2026-03-01T19:00:00Z  to run\n"

    # A module's flow wins, and its errors are not mistaken for a missing schedule.
    Path("two.py").write_text(
        "import graft\n@graft.flow(schedules=[{'cron': '@daily'}])\ndef am():\n    graft.exec_(['true'])\n"
    )
    assert graft("backfill", "two:am", *day).out == "am@2026-03-01T00:00:00Z  to run\n"
    Path("two.py").write_text("raise ValueError('broken')")
    assert "broken" in graft("backfill", "two:pm", *day).err


def test_server_schedule_lifecycle(graft: Graft, tmp_path: Path) -> None:
    with background_server(tmp_path / "server") as address:
        at = ("--server", address)
        assert graft("schedule", "add", "flow.toml", *at).code == 0
        assert graft("schedule", "pause", "report", *at).code == 0
        assert listed(graft, *at)[0]["paused"] == "by a person"
        run_id = graft("schedule", "trigger", "report", *at).out.strip()
        assert run_id.startswith("report-")
        result = graft("backfill", "flow.toml", "--from", "2026-03-01", "--to", "2026-03-01", *at)
        assert (result.code, "report@2026-03-01T05:00:00Z  succeeded" in result.err) == (0, True)
        assert result.err.endswith("\n1 scheduled run\n")
        assert graft("schedule", "rm", "report", *at).code == 0
        assert listed(graft, *at) == []


@pytest.mark.slow
def test_scheduler_crash_neither_skips_nor_repeats_runs(graft: Graft, tmp_path: Path, write: Any) -> None:
    write("flow.toml", FLOW + OFTEN)

    def scheduled_times() -> list[str]:
        out = graft("runs", "--json", "--where", "status == 'succeeded'").out
        return sorted(json.loads(line)["scheduled_for"] for line in out.splitlines())

    def has(count: int) -> bool:
        return len(scheduled_times()) >= count

    def is_gone(lock_owner: LockOwner) -> bool:
        return not lock_owner.is_alive()

    for count in (2, 5):
        assert graft_process("schedule", "add", "flow.toml", "--detach", cwd=tmp_path)[0] == 0
        until_sync(partial(has, count))
        owner = read_lock_owner(tmp_path / ".graft" / "lock")
        assert owner is not None
        os.kill(owner.pid, signal.SIGKILL)
        until_sync(partial(is_gone, owner))
    seconds = [int(timestamp[17:19]) for timestamp in scheduled_times()]
    assert {(later - earlier) % 60 for earlier, later in pairwise(seconds)} == {1}


def test_commands_at_scale_describe_only_the_schedules_that_they_print(
    graft: Graft, write: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def create(service: Any) -> None:
        await service.put_schedule(build_dynamic("report", "a", {"cron": "@yearly", "tenant": "acme"}))
        await service.put_schedule(build_dynamic("report", "b", {"cron": "@yearly", "params": {"size": 3}}))

    described = []
    describe = schedule_queries.describe_rule
    monkeypatch.setattr(schedule_queries, "describe_rule", lambda *args: described.append(args) or describe(*args))
    write("flow.toml", "name = 'report'\nnodes.a.value = 1")
    assert graft("deploy", "flow.toml").code == 0
    write("flow.toml", "name = 'report'\nnodes.a.value = 1\nparams.size.default = 1")
    assert graft("deploy", "flow.toml").code == 0
    call_service(Location(data=".graft"), create)

    assert graft("deploy", "flow.toml").code == 0
    assert "2 created by programs" in graft("flows", "show", "report").out
    assert "version 1 does not accept the params of 1 schedule (report:b)" in graft("flows", "rollback", "report").err
    assert not described
    assert [schedule["name"] for schedule in listed(graft, "--state", "broken")] == ["report:b"]
    assert [schedule["name"] for schedule in listed(graft, "--tenant", "acme")] == ["report:a"]
    assert "tenant acme" in graft("schedule", "show", "report:a").out
    assert 'params {"size": 3}' in graft("schedule", "show", "report:b").out


def test_removing_a_schedule_says_how_to_cancel_its_waiting_runs(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("flow.toml", "nodes.a.wait = 'approval'\nschedules = [{ cron = '@yearly', overlap = 'queue' }]\nname = 'f'")
    with background_server(tmp_path / "server") as address:
        at = ("--server", address)
        assert graft("schedule", "add", "flow.toml", *at).code == 0
        for _ in range(3):
            assert graft("schedule", "trigger", "f", *at).code == 0
        newest = json.loads(graft("runs", "--json", *at).out.splitlines()[0])
        assert graft("pause", newest["run"], *at).code == 0
        removed = graft("schedule", "rm", "f", *at)
        advice = re.search(r"2 waiting runs of f will still start.*`graft (.*)`", removed.err)
        assert advice is not None, removed.err
        assert graft(*shlex.split(advice[1]), "--yes").code == 0
        runs = map(json.loads, graft("runs", "--json", *at).out.splitlines())
        assert [run["status"] == "cancelled" for run in runs] == [True, True, False]


def test_backfill_counts_the_runs_that_it_may_trigger_and_can_mute_them(graft: Graft, write: Any) -> None:
    write("flow.toml", FLOW)
    write("join.toml", 'name = "total"\nnodes.a.value = 1\ntriggers = [{ flow = ["report"], match = ["day"] }]')
    graft("deploy", "join.toml")
    backfill = ("backfill", "flow.toml", "--from", "2026-03-03", "--to", "2026-03-04")

    def statuses() -> list[str]:
        [trigger] = json.loads(graft("flows", "show", "total", "--json").out)["triggers"]
        return [value["status"] for value in trigger["values"]]

    assert "this may trigger 2 runs of total; --no-triggers" in graft(*backfill, "--plan").err
    assert "may trigger" not in graft(*backfill, "--no-triggers").err
    assert statuses() == ["done", "done"]
    assert "may trigger" not in graft(*backfill).err
    graft(*backfill, "--rerun", "all", "--no-triggers")
    assert statuses() == ["done", "done"]
    Path("flow.toml").write_text(Path("flow.toml").read_text().replace("tee -a days", "tee -a other"))
    graft(*backfill, "--rerun", "all", "--no-triggers")
    assert statuses() == ["done", "done"]
    assert Path("other").read_text().split() == ["2026-03-03", "2026-03-04"]
    assert "this may trigger 2 runs of total" in graft(*backfill, "--rerun", "all").err
    assert statuses() == ["pending", "pending"]
