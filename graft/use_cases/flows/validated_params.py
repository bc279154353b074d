"""The validators of a Python flow's params, and the early check by a caller that has the flow's code.

The check only refuses a run: the value of a param comes from its validator step, except in a mocked run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import time
from decimal import Decimal
from functools import partial
from itertools import islice
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

import msgspec

from graft.errors import ExpressionError, InvalidParams
from graft.plan.python_types import ANY, MAPPINGS, NUMBERS, SEQUENCES, PythonType, key_type, part_type
from graft.plan.tags import escape_input, exported
from graft.plan.validators import VALIDATORS_SINCE, has_validators, validated_params, validators_in, without_validators
from graft.usercode.param_validators import ParamValidator
from graft.values import CodecError, encode
from graft.values.params import mark_param
from graft_dsl.python.declared_types import resolved_hints

if TYPE_CHECKING:
    from graft.api.protocol import Service
    from graft.plan import Plan
    from graft_dsl import Compiled
    from graft_dsl.python.steps import FlowFunction

_PARSED: Final[dict[str, tuple[type, str]]] = {
    "Decimal": (Decimal, "a decimal number such as 19.99"),
    "UUID": (UUID, "a UUID"),
    "time": (time, "a time such as 09:30:00"),
    "bytes": (bytes, "bytes in base64"),
}
OLD_CLUSTER: Final = (
    "each task validates this flow's params again, and may get another value: upgrade the cluster to version "
    f"{VALIDATORS_SINCE} to validate them once"
)


def validators_of(flow: FlowFunction) -> SimpleNamespace:
    """Return a validator for each annotated param. This is `FlowFunction.validators`."""
    function, hints = flow.function, resolved_hints(flow.function)
    prefix = f"{function.__qualname__}.validators"
    is_in_app = flow.app is not None
    return SimpleNamespace(
        **{
            name: ParamValidator(
                function.__module__, f"{prefix}.{name}", hints[name], param.default, is_in_app=is_in_app
            )
            for name, param in flow.params.items()
            if name in hints
        }
    )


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
    """Check the params of a flow file, whose validators run in a subprocess. Return the error to raise."""
    problems = malformed_params(compiled.plan, param_types(compiled), params)
    return invalid_params(compiled.plan, problems + run_validators(compiled, params)[1])


def param_types(compiled: Compiled) -> PythonType:
    return next((document.param_types for document in compiled.documents.values()), ANY)


def malformed_params(plan: Plan, types: PythonType, params: Mapping[str, Any]) -> list[str]:
    """Return the problems of the params without a validator that are, or have, a `Decimal`, a `UUID` or the like.

    A plan declares those as strings. It has no validator for them either, since that would change its hash.
    """
    problems = []
    for param in plan.root.params:
        value = params.get(param.name)
        if param.name not in validated_params(plan.root) and msgspec.json.encode(value).decode() != param.default:
            for path, text, expected in islice(_malformed(part_type(types, param.name), value, param.name), 1):
                problem = f"`{param.name if param.secret else path}`: expected {expected}"
                problems.append(problem if param.secret else f"{problem}, got {text[:60]!r}")
    return problems


def _malformed(type_: PythonType, value: Any, path: str) -> Iterator[tuple[str, str, str]]:
    if type_.rich_names.isdisjoint(_PARSED):
        return
    if type(value) is str and (names := type_.names - NUMBERS - SEQUENCES - MAPPINGS) and names <= _PARSED.keys():
        for name in names:
            with suppress(msgspec.ValidationError):
                msgspec.convert(value, _PARSED[name][0])
                return
        yield path, value, " or ".join(_PARSED[name][1] for name in sorted(names))
    for index, item in enumerate(value) if type(value) is list else ():
        yield from _malformed(part_type(type_, index), item, f"{path}[{index}]")
    for key, item in value.items() if type(value) is dict else ():
        yield from _malformed(key_type(type_), key, path)
        yield from _malformed(part_type(type_, key), item, f"{path}.{key}")


def run_validators(compiled: Compiled, params: Mapping[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Run the validators in a subprocess. Return the JSON forms of the valid params, and the problems of the others."""
    from graft.use_cases.flows.flow_environments import flow_environment
    from graft.use_cases.flows.python_flows import lazy_inspector
    from graft.usercode.importer import TargetProblem

    validators = validators_in(compiled.plan.root)
    if values := {name: (target, params[name]) for name, (target, _) in validators.items() if name in params}:
        environment = partial(flow_environment, compiled.base, compiled.path)
        with lazy_inspector(environment) as inspector, suppress(TargetProblem):  # the step reports it
            return inspector().call(_validate, values, compiled.base, description="validating params")
    return {}, []


def _validate(values: dict[str, tuple[str, Any]], base: Path) -> tuple[dict[str, Any], list[str]]:
    from graft.usercode.importer import import_target

    forms, problems = {}, []
    for name, (target, submitted) in values.items():
        if not isinstance(validator := import_target(target, base), ParamValidator):
            continue
        try:
            value = validator.validate(stored := escape_input(submitted))
        except ValueError as error:
            problems.append(f"`{name}`: {error}")
            continue
        with suppress(CodecError, ExpressionError):  # it has no JSON form
            forms[name] = exported(mark_param(encode(value), value, stored))
    return forms, problems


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
