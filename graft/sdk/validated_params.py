"""The validators of a Python flow's params, and the early check by a caller that has the flow's code.

The check only refuses a run. Its result is discarded, because the value of a param comes from its validator step.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from graft.errors import InvalidParams
from graft.plan.tags import escape_input
from graft.plan.type_text import render_type
from graft.plan.validators import VALIDATORS_SINCE, has_validators, validators_in, without_validators
from graft.targets.by_value.origins import is_importable
from graft.targets.param_validators import ParamValidator, input_type, needs_validator
from graft_dsl.python.declared_types import resolved_hints

if TYPE_CHECKING:
    from graft.api.protocol import Service
    from graft.plan import Plan
    from graft_dsl import Compiled
    from graft_dsl.python.steps import FlowFunction

OLD_CLUSTER: Final = (
    "each task validates this flow's params again, and may get another value: upgrade the cluster to version "
    f"{VALIDATORS_SINCE} to validate them once"
)


def validators_of(flow: FlowFunction) -> SimpleNamespace:
    """Return a validator for each annotated param. This is `FlowFunction.validators`."""
    function, hints = flow.function, resolved_hints(flow.function)
    prefix = f"{function.__qualname__}.validators"
    return SimpleNamespace(
        **{
            name: ParamValidator(function.__module__, f"{prefix}.{name}", hints[name], param.default)
            for name, param in flow.params.items()
            if name in hints
        }
    )


def validate_key(
    base: Path | None, flow: FlowFunction, name: str, target_of: Callable[[Any], str] | None
) -> dict[str, Any]:
    """Return the `validate` key of a param, if it needs one. `base` is where a validator may be stored."""
    validator = getattr(flow.validators, name, None)
    if validator is None or not needs_validator(validator.annotation):
        return {}
    if target_of is not None:
        target = target_of(validator)
    elif base is None or is_importable(validator):
        target = f"{validator.__module__}:{validator.__qualname__}"
    else:  # such as a sub-flow that a function creates
        from graft.targets.by_value.pickling import store_task

        target = store_task(validator, base)
    return {"validate": {"python": target, "type": render_type(input_type(validator.annotation))}}


async def predates_validators(service: Service) -> bool:
    """Return whether a cluster supports neither validators nor type hints, so that it needs plans without them."""
    if not service.is_remote:
        return False
    from graft.client import Client

    assert isinstance(service, Client)
    return (await service.status()).cluster_version < VALIDATORS_SINCE


async def plan_for_cluster(service: Service, plan: Plan, warn: Callable[[str], object]) -> Plan:
    """Return `plan`, without its validators and with a warning if the cluster does not support them."""
    if not (has_validators(plan) and await predates_validators(service)):
        return plan
    warn(OLD_CLUSTER)
    return without_validators(plan)


def find_invalid_params(compiled: Compiled, params: Mapping[str, Any]) -> InvalidParams | None:
    """Run the validators of a flow file in a subprocess, and return the error to raise."""
    from graft.sdk.flow_environments import flow_environment
    from graft.sdk.python_flows import lazy_inspector
    from graft.targets.importer import TargetProblem

    values = [(target, params[name]) for name, (target, _) in validators_in(compiled.plan.root).items()]
    with lazy_inspector(lambda: flow_environment(compiled.base, compiled.path)) as inspector:
        try:
            problems = inspector().call(_check, values, compiled.base, description="validating params")
        except TargetProblem:
            return None  # the step reports it
    return invalid_params(compiled.plan, problems)


def _check(values: list[tuple[str, Any]], base: Path) -> list[str]:
    from graft.targets.importer import import_target

    problems = []
    for target, value in values:
        if isinstance(validator := import_target(target, base), ParamValidator):
            problems += check_param(validator, escape_input(value))
    return problems


def check_param(validator: ParamValidator, stored: Any) -> list[str]:
    """Return the problems of a param in stored form."""
    try:
        validator.validate(stored)
    except ValueError as error:
        return [f"`{validator.__name__}`: {error}"]
    return []


def invalid_params(plan: Plan, problems: list[str]) -> InvalidParams | None:
    lines = (f"  - {problem}" for problem in problems)
    heading = f"the flow `{plan.name}` cannot start with these params:"
    return InvalidParams("\n".join([heading, *lines])) if problems else None
