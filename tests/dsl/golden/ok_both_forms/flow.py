"""The flow of `flow.toml` in Python: both have the same plan."""

from datetime import date, datetime
from typing import Annotated

import steps

from graft import (
    Param,
    approval,
    error_of,
    exec_,
    expression,
    fail,
    flow,
    fn,
    item,
    repeat,
    shell,
    signal,
    status_of,
    task,
    template,
    until,
    value,
)

count = task(executor="process")(steps.count)
plan = task(expands=True)(steps.Planner)

STATE = {
    "seen": {"type": list[str], "reduce": "append"},
    "found": {"type": list[str], "reduce": "merge"},
    "total": {"type": int, "reduce": "add"},
    "best": {"type": float, "reduce": "max"},
    "least": {"type": float, "reduce": "min", "default": 1.5},
}
PYTHONS = {"py": ["3.11", "3.12"], "os": ["linux", "mac"], "exclude": [{"py": "3.11", "os": "mac"}]}
HOOKS = {"failure": {"run": 'echo "$WHY"', "env": {"WHY": expression("run.error.title")}, "output": "none"}}
DAILY = {"cron": "@daily", "catch_up": "last", "params": {"day": expression("schedule.date")}}


@flow(
    name="the-rest",
    labels={"team": "shop"},
    state=STATE,
    on=HOOKS,
    schedules=[DAILY],
    triggers=[{"flow": "ingest"}],
    hosts="shared",
    hold_alias=False,
    carry_files=False,
    missing_files="fail",
    take_turns=False,
    retention={"age": "30d"},
)
def rest(
    rows: Annotated[list, Param(type="list[record[id: string]]")] = [],
    name: Annotated[str, Param(values=["ada", "bob"])] = "ada",
    day: date = date(2026, 12, 24),
):
    tests = shell(
        "tests",
        'test "$PY"',
        matrix=PYTHONS,
        tolerate="50%",
        shell=["bash", "-c"],
        env={"PY": item.py},
        skip_on=[99],
        runs_on={"gpu": "*"},
        queue_timeout="5m",
        heartbeat="30s",
        resources={"cpu": 2, "memory": "1GiB"},
        doc="a step for each combination",
        labels={"speed": "slow"},
    )
    found = value("rows", fn.upper(item.id), for_each=rows, each_key=item.id)
    number = count(found).on_failure("continue")
    value("retried", error_of(number).title, join="any_failed").after(number)
    told = value("told", template("{} of {}", fn.default(number, 0), fn.len(rows)), join="all_done")
    told.after(number, tests)
    seen = {"status": status_of(number), "attempts": expression("count.attempts")}
    either = value("either", seen, join="any_succeeded").after(told, found)
    kept = "[row.id for row in rows if row.id != 'x'] if name != 'bob' else None"
    value("strict", expression(kept, rows=rows, name=name), join="all_succeeded").after(either)
    signal("begin", name="go", returns={"n": int}, timeout="1d", on_timeout="skip")
    note = {"note": {"type": str, "default": ""}}
    review = approval("review", template("Go on with {}?", name), by=["role:operator"], fields=note)
    until("late", datetime.fromisoformat("2026-12-24T18:00:00+01:00"))
    fail("refuse", template("refused by {}", review.by), type="refused").when(review.note == "no")
    packed = {"cwd": "data", "output": "file", "output_path": "out.tar", "effect": "idempotent"}
    exec_("pack", ["tar", "-cf", "out.tar", "-T", "-"], stdin=name, priority=5, retry={"on": ["exit.75"]}, **packed)
    repeat(shell("poll", "cat state", output="text"), until=lambda out: out == "done", every="30s", max=10)
    plan(name="plan")
