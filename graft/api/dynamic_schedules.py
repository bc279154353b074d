"""Dynamic schedules: those that a program creates for a flow, as opposed to those that the flow declares."""

from __future__ import annotations

import logging
import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from datetime import tzinfo
from typing import TYPE_CHECKING, Any, Final, TypedDict, get_args
from uuid import UUID

from graft.api.deployments import ScheduleQuery, ScheduleView
from graft.api.run_query import RunQuery
from graft.api.validation import given_params, validate_params
from graft.calendars import check_schedule, describe_cron, scheduled_times, zone_name
from graft.errors import ExpressionError, GraftError, InvalidParams, UsageError
from graft.expressions import evaluate
from graft.formatting import counted
from graft.plan import Plan
from graft.plan.apps import split_app_base
from graft.plan.deployment import DYNAMIC_NAME, CatchUp, DeclaredSchedule, Overlap, decode_schedule, encode_schedule
from graft.plan.durations import Duration, to_seconds
from graft.plan.python_types import Placeholder
from graft.plan.quantities import MAX_DURATION_MS
from graft.plan.queueing import Tenant, parse_queueing
from graft.plan.trees import Tree

if TYPE_CHECKING:
    from graft.api.protocol import Service

MAX_RULE_BYTES: Final = 8 << 10  # small, because each firing rewrites its schedule

_FLOW_NAME: Final = re.compile(r"[\w.-]{1,255}")  # in particular, without a namespace

ScheduleName = str | int | UUID


class ScheduleKeys(TypedDict, total=False):
    """The keys of a schedule other than `name`, as in a flow's `schedules`, and the `tenant` of its runs."""

    cron: str | None
    every: Duration | None
    tz: str | tzinfo | None
    params: Mapping[str, Any] | None
    overlap: Overlap | None
    catch_up: CatchUp | None
    jitter: Duration | None
    paused: bool | None
    tenant: Tenant | None


def full_name(flow: str, name: ScheduleName) -> str:
    """Return `FLOW:NAME`. Raises UsageError."""
    if not isinstance(flow, str) or not _FLOW_NAME.fullmatch(flow):
        raise UsageError(f"{flow!r:.80} is not the name of a flow")
    if isinstance(name, bool) or not isinstance(name, ScheduleName) or not DYNAMIC_NAME.fullmatch(str(name)):
        hint = "use a number, a UUID, or up to 50 letters, digits, `_` or `-`"
        if str(name).startswith(f"{flow}:"):
            # Accepting it would let `if view.name not in customers: unschedule(…)` delete every schedule.
            hint = "leave out the flow, as the `local_name` of a listed schedule does"
        raise UsageError(f"{name!r:.80} is not a valid name for a schedule", hint=hint)
    return f"{flow}:{name}"


def build_dynamic(flow: str, name: ScheduleName, keys: ScheduleKeys) -> DeclaredSchedule:
    """Return the schedule for a caller's arguments, of which None means the default. Raises UsageError."""
    given: dict[str, Any] = {key: value for key, value in keys.items() if value is not None}
    if unknown := given.keys() - ScheduleKeys.__annotations__.keys():
        raise UsageError(f"a schedule has no key `{min(unknown)}`", hint=", ".join(ScheduleKeys.__annotations__))
    if "tz" in given:
        given["tz"] = zone_name(given["tz"])
        if not isinstance(given["tz"], str):
            raise UsageError(f"`tz` must be a name such as 'Asia/Tokyo', or a `ZoneInfo`, not {given['tz']!r:.80}")
    for key, kind in (("cron", str), ("paused", bool), ("params", Mapping)):
        if key in given and not isinstance(given[key], kind):
            raise UsageError(f"`{key}` must be a {kind.__name__}, not {given[key]!r:.80}")
    for key, choices in (("overlap", get_args(Overlap)), ("catch_up", get_args(CatchUp))):
        if key in given and given[key] not in choices:
            raise UsageError(f"`{key}` must be one of {', '.join(choices)}, not {given[key]!r:.80}")
    if "tz" in given and "every" in given:
        raise UsageError("`tz` requires `cron`")
    for key in ("every", "jitter"):
        given[f"{key}_ms"] = _milliseconds(key, given.pop(key, 0))
    given["cron"] = " ".join(given.get("cron", "").split())
    given["params"] = _params_tree(given.get("params", {}))
    given["tenant"] = parse_queueing(tenant=given.get("tenant")).tenant
    schedule = DeclaredSchedule(full_name(flow, name), **given)
    check_dynamic(schedule)
    return schedule


def _milliseconds(key: str, duration: Duration) -> int:
    try:
        milliseconds = round(to_seconds(duration) * 1000)
    except (TypeError, ValueError, OverflowError) as error:
        raise UsageError(f"`{key}`: {error}") from None
    if not 0 <= milliseconds <= MAX_DURATION_MS:
        raise UsageError(f"`{key}` must be between zero and a century, not {duration!r:.80}")
    return milliseconds


def _params_tree(params: Mapping[str, Any]) -> Tree:
    """Return the expression for a table of params. Only a param that is a `graft.expression` is evaluated."""
    from graft.usercode.input_forms import input_form  # lazy: a listing converts no values

    entries = []
    for name, value in sorted(params.items(), key=lambda item: str(item[0])):
        tree = getattr(value, "_tree", None) if isinstance(value, Placeholder) else None
        tree = tree or _constant(input_form(name, value))
        entries.append((("const", str(name)), tree))
    return ("dict", *entries)


def _constant(value: Any) -> Tree:
    if isinstance(value, dict):
        return ("dict", *((("const", key), _constant(item)) for key, item in value.items()))
    return ("list", *map(_constant, value)) if isinstance(value, list) else ("const", value)


def params_as_given(schedule: DeclaredSchedule, expression: Callable[[Tree], Any]) -> dict[str, Any]:
    """Return the params from which `build_dynamic` makes this schedule again. `expression` wraps the computed ones."""
    return {
        name: evaluate(tree, lambda _: None) if _is_constant(tree) else expression(tree)
        for (_, name), tree in schedule.params[1:]
    }


def _is_constant(tree: Tree) -> bool:
    if tree[0] == "dict":
        return all(_is_constant(key) and _is_constant(item) for key, item in tree[1:])
    return all(map(_is_constant, tree[1:])) if tree[0] == "list" else tree[0] == "const"


def check_dynamic(schedule: DeclaredSchedule) -> bytes:
    """Return the encoded form of a valid schedule. Raises UsageError."""
    flow, _, name = schedule.name.partition(":")
    full_name(flow, name)
    parse_queueing(tenant=schedule.tenant)
    try:
        check_schedule(schedule)
        rule = encode_schedule(schedule)
    except (ValueError, OverflowError) as error:
        raise UsageError(f"the schedule {schedule.name} is invalid: {error}") from None
    if len(rule) > MAX_RULE_BYTES:
        hint = "pass an id, and let the run look up the rest"
        raise UsageError(f"the schedule {schedule.name} takes more than {MAX_RULE_BYTES >> 10} KiB", hint=hint)
    return rule


def check_schedule_params(schedule: DeclaredSchedule, plan: Plan, now: int) -> None:
    """Raise InvalidParams unless a flow accepts the params of a schedule."""
    try:
        given = given_params(schedule, now)
    except (GraftError, LookupError, TypeError, ValueError) as error:  # The expression may even be malformed.
        raise InvalidParams(f"the params of the schedule cannot be evaluated: {error}") from None
    for param in plan.root.params:
        if param.secret and param.name in given:
            raise InvalidParams(
                f"a schedule cannot set the secret param `{param.name}`: anyone who lists schedules would see it",
                hint="let a task look the secret up",
            )
    validate_params(plan, given, f"the flow `{plan.name}` does not accept the schedule's params:")


def schedule_problem(schedule: DeclaredSchedule, plan: Plan | None, now: int) -> str:
    """Return why a dynamic schedule cannot start a version of its flow, or "". None stands for a missing flow."""
    if plan is None:
        return f"there is no flow `{schedule.name.partition(':')[0]}`"
    try:
        check_schedule_params(schedule, plan, now)
    except InvalidParams as error:
        return " ".join(error.message.replace("\n  - ", " ", 1).replace("\n  - ", "; ").split())
    return ""


def describe_rule(rule: bytes, base: str, paused: str, last_time: int, now: int) -> ScheduleView:
    """Describe an encoded schedule as a dynamic one without a history. It has handled the times up to `last_time`."""
    declared = decode_schedule(rule)
    due_at = next_at = next(scheduled_times(declared, last_time), None)
    if due_at is not None and due_at <= now:
        next_at = next(scheduled_times(declared, now), None)
    params = {}
    with suppress(ExpressionError):  # Its history reports that.
        params = given_params(declared, next_at or now)
    release = split_app_base(base)
    return ScheduleView(
        name=declared.name,
        flow=declared.name.partition(":")[0],
        cron=declared.cron,
        tz=declared.tz,
        every_ms=declared.every_ms,
        overlap=declared.overlap,
        catch_up=declared.catch_up,
        jitter_ms=declared.jitter_ms,
        paused=paused,
        next_at=None if paused else next_at,
        past=(),
        due_at=None if paused else due_at,
        description=declared.cron and describe_cron(declared.cron),
        is_dynamic=True,
        app="" if release is None else release.app,
        params=params,
        rule=rule.decode(),
        tenant=declared.tenant,
    )


async def waiting_runs_warning(service: Service, removed: ScheduleView, flags: str = "") -> str:
    """Return the warning about the runs of a removed schedule that will still start, or ""."""
    # A paused run has left the queue of its key, so `waiting_runs` omits it.
    is_paused = ("compare", ("var", "paused"), (("!=", ("const", "")),))
    is_own = ("compare", ("var", "schedule"), (("==", ("const", removed.name)),))
    paused = [run async for run in service.find(RunQuery(name=removed.flow, where=("and", is_paused, is_own)))]
    if not (count := removed.waiting_runs + len(paused)):
        return ""
    where = f"schedule == '{removed.name}' and (queued or paused != '')"
    return (
        f"{counted(count, 'waiting run')} of {removed.name} will still start; "
        f'to prevent that, run `graft cancel --where "{where}"{flags}`'
    )


async def _log_warning(text: str) -> None:
    logging.getLogger("graft.app").warning(text)


async def remove_dynamic(service: Service, name: str, warn: Callable[[str], Awaitable[None]] = _log_warning) -> bool:
    """Delete a dynamic schedule, and return whether it existed. Raises UsageError for a declared one."""
    found = await service.schedules("", ScheduleQuery(name=name))
    if found and not found[0].is_dynamic:
        raise UsageError(f"the schedule {name} is declared by its flow", hint="remove it from the flow's `schedules`")
    if not (found and await service.remove_schedules([name])):
        return False
    if warning := await waiting_runs_warning(service, found[0]):
        await warn(warning)
    return True
