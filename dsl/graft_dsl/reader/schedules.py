"""Checking and building of `[[schedules]]`. Schedules are not part of the plan, since no run depends on them."""

from __future__ import annotations

from typing import Any

from graft.calendars import MIN_INTERVAL_MS, check_cron, check_zone
from graft.plan.deployment import LOCAL_NAME, DeclaredSchedule
from graft_dsl.checks.expression_types import ExpressionTyper
from graft_dsl.declarations import FlowDecl, StartRuleDecl
from graft_dsl.diagnostics import At
from graft_dsl.grammar.keys import SCHEDULE
from graft_dsl.grammar.shapes import describe_shape
from graft_dsl.reader.start_rules import NAME_FORM, check_params, params_tree
from graft_dsl.reader.values import describe_value
from graft_dsl.suggest import quoted

SCHEDULE_TYPE: Any = ("record", (("name", "string"), ("time", "datetime"), ("date", "date")))
"""The type of the `schedule` variable."""

# Checking


def check_schedules(flow: FlowDecl) -> None:
    typing = ExpressionTyper(flow, only={"schedule": SCHEDULE_TYPE})
    seen: dict[str, At] = {}
    for schedule in flow.schedules:
        _check_name(flow, schedule, seen)
        _check_times(flow, schedule)
        check_params(flow, typing, schedule, "schedule", "GR520")


def _check_name(flow: FlowDecl, schedule: StartRuleDecl, seen: dict[str, At]) -> None:
    """Require unique names. One schedule may be unnamed and takes the flow's name."""
    name = schedule.keys.get("name", "")
    if name and not LOCAL_NAME.fullmatch(name):
        flow.report.error("GR017", f"invalid schedule name {quoted(name)}", (*schedule.at, "name"), expected=NAME_FORM)
    elif name in seen:
        flow.report.error(
            "GR018",
            f"duplicate schedule name {quoted(name)}" if name else "only one schedule can be unnamed",
            (*schedule.at, "name") if name else schedule.at,
            part="value" if name else "key",
            suggestion=None if name else 'name = "weekend"',
            notes=[("the other one is here", seen[name], "key", None)],
        )
    seen.setdefault(name, schedule.at)


def _check_times(flow: FlowDecl, schedule: StartRuleDecl) -> None:
    report, keys, at = flow.report, schedule.keys, schedule.at
    if ("cron" in schedule.written) == ("every" in schedule.written):
        problem = "both `cron` and `every`" if "cron" in schedule.written else "neither `cron` nor `every`"
        report.error("GR520", f"a schedule has {problem}", at, part="key", expected="one of the two")
    for key, check in (("cron", check_cron), ("tz", check_zone)):
        try:
            check(keys.get(key, "UTC" if key == "tz" else "@daily"))
        except ValueError as error:
            form = SCHEDULE.keys[key].shape
            report.error("GR520", f"{quoted(keys[key])} is not {describe_shape(form)}: {error}", (*at, key))
    if "tz" in schedule.written and "every" in schedule.written and "cron" not in schedule.written:
        report.error("GR023", "`tz` requires `cron`", (*at, "tz"), part="key")
    if keys.get("every", MIN_INTERVAL_MS) < MIN_INTERVAL_MS:
        got = describe_value(schedule.written["every"])
        report.error("GR014", "`every` must be at least 1s", (*at, "every"), expected="1s or more", got=got)


# Building


def build_schedules(flow: FlowDecl) -> tuple[DeclaredSchedule, ...]:
    return tuple(_schedule(flow, schedule) for schedule in flow.schedules)


def _schedule(flow: FlowDecl, schedule: StartRuleDecl) -> DeclaredSchedule:
    keys = schedule.keys
    return DeclaredSchedule(
        name=f"{flow.name}:{keys['name']}" if "name" in keys else flow.name,
        cron=" ".join(keys.get("cron", "").split()),
        tz=keys.get("tz", "UTC"),
        every_ms=keys.get("every", 0),
        overlap=keys.get("overlap", "skip"),
        catch_up=keys.get("catch_up", "none"),
        jitter_ms=keys.get("jitter", 0),
        params=params_tree(flow, schedule),
        paused=keys.get("paused", False),
    )
