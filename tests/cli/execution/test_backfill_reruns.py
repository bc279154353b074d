"""`graft backfill --rerun`."""

import shlex
from pathlib import Path

import pytest

FLOW = """
name = "orders"
params.day.type = "date"
schedules = [{ cron = "@daily", params = { day = "${ schedule.date }" } }]
[nodes.fetch]
run = 'echo "fetch $DAY $GRAFT_IDEMPOTENCY_KEY" >> ../ledger'
env.DAY = "${ params.day }"
%s
[nodes.load]
needs = ["fetch"]
for_each = ["${ params.day }"]
run = 'test $DAY != 2026-03-02 && echo "load $DAY $GRAFT_IDEMPOTENCY_KEY" >> ../ledger'
env.DAY = "${ item }"
"""
ASYNC_FLOW = """
import graft

@graft.task
def note(ctx, text):
    with open("../ledger", "a") as ledger:
        print(text, "-", ctx.idempotency_key, file=ledger)

@graft.flow(schedules=[{"cron": "@daily"}])
async def orders():
    await note("%s")
"""
BACKFILL = ("backfill", "project/flow.toml", "--from", "2026-03-01", "--to", "2026-03-02")


def take_ledger():
    lines = [line.split() for line in Path("ledger").read_text().splitlines()]
    Path("ledger").write_text("")
    return [f"{step} {day[-1]}" for step, day, _ in lines], {key for *_, key in lines}


def write_flow(options="", *, is_fixed):
    Path("project").mkdir(exist_ok=True)
    Path("project/flow.toml").write_text((FLOW % options).replace("03-02", "00-00" if is_fixed else "03-02"))


def test_the_suggested_command_retries_the_failed_runs_on_the_current_version(graft):
    write_flow(is_fixed=False)
    errors = graft(*BACKFILL).err
    assert "orders@2026-03-02T00:00:00Z  failed: load[0]: exit" in errors
    command = shlex.split(errors.rpartition("  graft ")[2].partition("  ")[0])
    take_ledger()
    write_flow(is_fixed=True)
    assert [line.partition("  ")[2] for line in graft(*command, "--plan").out.splitlines()] == [
        "succeeded",
        "failed, to rerun",
    ]
    assert graft(*command).code == 0
    assert take_ledger()[0] == ["load 2"]


@pytest.mark.parametrize("edit", ["", "outputs.day = '${ params.day }'"])
def test_a_step_is_stale_if_a_later_run_may_have_overwritten_its_files(graft, write, edit):
    flow = """
        name = "orders"
        take_turns = false
        params.day.type = "date"
        schedules = [{ cron = "@daily", params = { day = "${ schedule.date }" } }]
        nodes.extract = { run = 'eval "$(cat extract)"', env.DAY = "${ params.day }" }
        nodes.load = { needs = ["extract"], run = 'eval "$(cat load)"', env.DAY = "${ params.day }" }
    """
    write("flow.toml", flow)
    write("extract", "echo $DAY > raw")
    write("load", "test -e ok && cat raw >> loaded")
    backfill = ("backfill", "flow.toml", *BACKFILL[2:])
    assert graft(*backfill).code == 1
    write("ok", "")
    write("flow.toml", flow + edit)
    result = graft(*backfill, "--rerun", "failed")
    assert (result.code, Path("loaded").read_text()) == (1, "2026-03-02\n")
    assert "which extract uses, may have been changed by run orders@2026-03-02" in result.err
    assert graft(*backfill, "--rerun", "failed", "--stale", "rerun").code == 0
    assert Path("loaded").read_text().split() == ["2026-03-02", "2026-03-01"]


@pytest.mark.parametrize("options", ["", 'cache = "1d"', 'undo.run = "true"'])
def test_all_repeats_every_step_with_new_keys(graft, options):
    write_flow(options, is_fixed=False)
    graft(*BACKFILL)
    used = take_ledger()[1]
    write_flow(options, is_fixed=True)
    for _ in ("upgrade", "retry"):
        result = graft(*BACKFILL, "--rerun", "all")
        steps, keys = take_ledger()
        assert (result.code, steps) == (0, ["fetch 1", "load 1", "fetch 2", "load 2"]), result.err
        assert used.isdisjoint(keys)
        used |= keys
    assert "failed" in graft("events", "orders@2026-03-02T00:00:00Z").out


def test_once_steps_need_force(graft):
    write_flow('effect = "once"', is_fixed=True)
    graft(*BACKFILL)
    take_ledger()
    for options in (["--plan"], []):
        result = graft(*BACKFILL, "--rerun", "all", *options)
        assert (result.code, take_ledger()[0]) == (1, [])
        assert (result.out + result.err).count("would repeat fetch, which may run only once") == 2
    assert graft(*BACKFILL, "--rerun", "all", "--force").code == 0
    assert len(take_ledger()[0]) == 4


def test_an_async_flow_starts_over_with_code_that_could_not_replay_it(graft, monkeypatch):
    Path("project").mkdir()
    monkeypatch.chdir("project")
    keys = set()
    for text in ("old", "newer"):
        Path("orders.py").write_text(ASYNC_FLOW % text)
        result = graft("backfill", "orders.py", "--from", "2026-03-01", "--to", "2026-03-01", "--rerun", "all")
        assert result.code == 0, result.err
        written, _, key = Path("../ledger").read_text().splitlines()[-1].split()
        assert (written, key in keys) == (text, False)
        keys.add(key)
