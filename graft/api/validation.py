"""Validation of run ids, base directories, params and schedules."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from graft.api.bundles import split_base
from graft.api.malformed_params import malformed_params
from graft.calendars import check_schedule, local_time, scheduled_date
from graft.errors import ExpressionError, InvalidParams, PlanError, RunConflict, UsageError
from graft.expressions import compile_tree, evaluate
from graft.ids import RUN_ID
from graft.plan import Param, Plan
from graft.plan.apps import SCHEME as APP_SCHEME
from graft.plan.apps import split_app_base
from graft.plan.deployment import CHANGED_PARAM, DeclaredSchedule, DeclaredTrigger, check_names
from graft.plan.nesting import MAX_JSON_DEPTH, nests_deeper
from graft.plan.params import limit_problems
from graft.plan.placement import external_executors
from graft.plan.spilled import decode_stored, is_spilled
from graft.plan.types import convert, may_be_scalar, render_type

_ID_SYNTAX: Final = "use 1 to 200 letters, digits and . _ : @ + = , -, starting with a letter or a digit"
MAX_BASE: Final = 4095  # bytes (PATH_MAX on Linux, without the terminator)


def validate_run_id(run_id: str) -> str:
    """Return `run_id`, or raise UsageError if it is invalid."""
    if not RUN_ID.fullmatch(run_id):
        raise UsageError(f"{run_id[:80]!r} is not a valid run id", hint=_ID_SYNTAX, fields={"run_id": _ID_SYNTAX})
    return run_id


def validate_alias(alias: str, run_id: str | None = None) -> str:
    """Return `alias`, or raise UsageError if it is invalid or the user has also chosen a `run_id`."""
    if not RUN_ID.fullmatch(alias):
        raise UsageError(f"{alias[:80]!r} is not a valid alias", hint=_ID_SYNTAX, fields={"alias": _ID_SYNTAX})
    if run_id:
        hint = "an id names one run, and an alias names successive runs, each with a generated id"
        raise UsageError("a run cannot be started with both an id and an alias", hint=hint, fields={"alias": hint})
    return alias


def validate_coalesce(key: str) -> str:
    """Return the `coalesce` key of a start, or raise UsageError if it is invalid."""
    if not RUN_ID.fullmatch(key):
        raise UsageError(
            f"{key[:80]!r} is not a valid `coalesce` key", hint=_ID_SYNTAX, fields={"coalesce": _ID_SYNTAX}
        )
    return key


def validate_base(base: str) -> str:
    """Return `base`, or raise UsageError if it is not a valid directory path."""
    if "\0" in base or len(os.fsencode(base)) > MAX_BASE:
        hint = f"a path must have at most {MAX_BASE} bytes and no null bytes"
        raise UsageError(f"{base[:80]!r} is not a valid flow directory", hint=hint)
    if (parts := split_base(base)) and os.pardir in parts[1].split("/"):
        raise UsageError(f"{base[:80]!r} points outside the bundle")
    if base.startswith(APP_SCHEME) and split_app_base(base) is None:
        hint = "write `app:NAME/RELEASE`, or an absolute path for a directory with this name"
        raise UsageError(f"{base[:80]!r} does not name a release of an app", hint=hint)
    return base


def check_generation(run_id: str, generation: int, expected: int) -> None:
    """Raise RunConflict unless a run has the expected generation, which is 0 for any."""
    if expected not in (0, generation):
        message = f"run {run_id} has been retried or upgraded since (generation {generation}, not {expected})"
        raise RunConflict(message, hint="read it again")


def check_upgrade_base(run_id: str, own: str, new: str) -> None:
    """Raise RunConflict for an upgrade from the base `own` to `new` that would take a run into or out of an app."""
    before = split_app_base(own)
    after = split_app_base(new)
    if before is not None and (after is None or after.app != before.app):
        raise RunConflict(
            f"run {run_id} belongs to the app {before.app}, so it cannot be upgraded to other code",
            hint=f"`graft upgrade {run_id}` moves it to the app's current release",
        )
    if before is None and after is not None:
        raise RunConflict(
            f"run {run_id} was not started by the app {after.app}, so it cannot be upgraded to that",
            hint="let it finish with the code that it has, or cancel it and start a new run",
        )


def refuse_app_base(base: Path | str) -> None:
    """Raise UsageError for the base of an app, whose flows and schedules only its workers may register."""
    if (release := split_app_base(str(base))) is not None:
        raise UsageError(
            f"the flows and schedules of the app {release.app} cannot be deployed or declared directly",
            hint="start a worker of the app, which registers them",
        )


def check_app_executors(plan: Plan, app: str) -> None:
    """Raise UsageError if an app's flow names an executor, since its workers could not run it."""
    if executors := external_executors(plan):
        raise UsageError(
            f"the flow {plan.name} belongs to the app {app}, so it cannot use the executor `{min(executors)}`",
            hint="the workers of an app run all its steps; to use an executor, deploy the flow with `graft deploy`",
        )


def read_json(data: bytes, description: str, *, wrappers: int = 0, spilled: bool = False) -> Any:
    """Decode a value. The outermost `wrappers` levels do not count toward the depth limit.

    With `spilled`, it may refer to values that the client has uploaded.
    """
    if nests_deeper(data, MAX_JSON_DEPTH + wrappers):
        raise InvalidParams(f"{description}: nested deeper than {MAX_JSON_DEPTH} levels")
    try:
        return decode_stored(data) if spilled else msgspec.json.decode(data)
    except ValueError as error:
        raise InvalidParams(f"{description}: invalid JSON: {error}") from None


def check_nodes(plan: Plan, names: Sequence[str]) -> None:
    """Raise UsageError unless every name is a top-level node of the flow."""
    if unknown := names and set(names) - {node.name for node in plan.root.nodes}:
        raise UsageError(f"the flow {plan.name} has no node {min(unknown)[:80]}")


def parse_params(plan: Plan, data: bytes) -> dict[str, Any]:
    """Decode and validate a JSON object of params. Raises InvalidParams."""
    return validate_params(plan, decode_params(data))


def decode_params(data: bytes) -> dict[str, Any]:
    """Decode a JSON object of params. Raises InvalidParams."""
    raw = read_json(data or b"{}", "the params", wrappers=1, spilled=True)
    if not isinstance(raw, dict):
        raise InvalidParams("the params must be a JSON object")
    return raw


def validate_params(plan: Plan, raw: Mapping[str, Any], heading: str = "") -> dict[str, Any]:
    """Return the flow's params with defaults applied. Raises InvalidParams, listing every problem under `heading`."""
    heading = heading or f"the flow `{plan.name}` cannot start with these params:"
    values = validate_values(plan.root.params, raw, heading, "param")
    if problems := malformed_params(plan, values):
        fields = {name: problem.removeprefix(f"`{name}`: ") for name, problem in problems.items()}
        raise InvalidParams("\n  - ".join([heading, *problems.values()]), fields=fields)
    return values


def accepts_params(plan: Plan, raw: Mapping[str, Any]) -> bool:
    """Return whether `validate_params` would succeed."""
    try:
        validate_params(plan, raw)
    except InvalidParams:
        return False
    return True


def validate_values(params: Iterable[Param], raw: Mapping[str, Any], heading: str, noun: str) -> dict[str, Any]:
    """Convert values to their declared types, and apply defaults.

    Raises InvalidParams, listing every problem under `heading`. Messages call a value a `noun`, such as "param".
    """
    declared = {param.name: param for param in params}
    unknown = [name[:80] for name in raw if name not in declared]
    problems = [f"unknown {noun} `{name}`" for name in unknown]
    fields = dict.fromkeys(unknown, f"there is no such {noun}")
    values: dict[str, Any] = {}
    for name, param in declared.items():
        if name in raw:
            values[name], errors = _convert(param, raw[name])
            problems += [f"`{name}`: {problem}" for problem in errors]
            if errors:
                fields[name] = "; ".join(errors)
        elif param.default is not None:
            values[name] = msgspec.json.decode(param.default)
        elif param.is_required:
            problems.append(f"`{name}` is missing ({render_type(param.type)})")
            fields[name] = "a value is required"
    if problems:
        raise InvalidParams("\n".join([heading, *(f"  - {problem}" for problem in problems)]), fields=fields)
    return values


def _convert(param: Param, raw: Any) -> tuple[Any, list[str]]:
    if is_spilled(raw) and not param.secret:  # it was validated before it was spilled
        return raw, []
    try:
        value = convert(param.type, raw)
    except ValueError as error:
        return None, ["the value has the wrong type" if param.secret else str(error)]
    problems = limit_problems(param, value)
    return value, ["the value is outside its limits"] if problems and param.secret else problems


# Schedules and triggers


def validate_schedules(plan: Plan, schedules: Iterable[DeclaredSchedule]) -> tuple[DeclaredSchedule, ...]:
    """Return the schedules, or raise UsageError if any is invalid for this flow."""
    try:
        declared = tuple(schedules)
        check_names(declared, plan.name)
        for schedule in declared:
            check_schedule(schedule)
            compile_tree(schedule.params)
    except (PlanError, ExpressionError) as error:
        raise UsageError(error.message) from None
    except (ArithmeticError, LookupError, TypeError, ValueError) as error:
        raise UsageError(f"invalid schedule: {error}") from None
    return declared


def check_matched_params(triggers: Iterable[DeclaredTrigger], upstream: Plan) -> None:
    """Raise UsageError if one of the triggers follows a flow, and matches a param by which it cannot tell its runs."""
    params = {param.name: param for param in upstream.root.params}
    for trigger in triggers:
        for name in trigger.match if upstream.name in trigger.flows else ():
            if name not in params:
                problem = "has no such param"
            elif params[name].secret:
                problem = "declares it as secret"
            elif not may_be_scalar(params[name].type):
                problem = f"declares it as {render_type(params[name].type)}, which is not a scalar"
            else:
                continue
            raise UsageError(
                f"the trigger `{trigger.name}` cannot match `{name}`: the flow {upstream.name} {problem}",
                hint=f"change `match`, or first deploy a version of {upstream.name} that has it as a public scalar",
            )


def validate_triggers(triggers: Iterable[DeclaredTrigger]) -> None:
    """Raise UsageError if a trigger has a malformed expression."""
    for trigger in triggers:
        try:
            for tree in (trigger.params, trigger.when, trigger.delivery_id):
                if tree is not None:
                    compile_tree(tree)
        except (PlanError, ExpressionError, LookupError, TypeError, ValueError) as error:
            raise UsageError(f"invalid trigger {trigger.name[:80]}: {error}") from None


def scheduled_params(schedule: DeclaredSchedule, plan: Plan, scheduled_at: int) -> dict[str, Any]:
    """Evaluate a schedule's params for one scheduled time. Raises ExpressionError or InvalidParams."""
    heading = f"the schedule `{schedule.name}` has invalid params:"
    return validate_params(plan, given_params(schedule, scheduled_at), heading)


def given_params(schedule: DeclaredSchedule, scheduled_at: int) -> dict[str, Any]:
    """Return the params that a schedule passes, before they are validated. Raises ExpressionError."""
    local = local_time(schedule, scheduled_at)
    context = {
        "name": schedule.name,
        "time": local.isoformat(),
        "date": scheduled_date(schedule, scheduled_at).isoformat(),
    }

    def lookup(name: str) -> Any:
        if name.startswith(CHANGED_PARAM):
            raise ExpressionError(name, hint="declare the plain JSON that its value was built from")
        if name != "schedule":
            raise ExpressionError(f"the params of a schedule cannot read `{name[:80]}`")
        return context

    values = evaluate(schedule.params, lookup)
    return values if isinstance(values, dict) else {}
