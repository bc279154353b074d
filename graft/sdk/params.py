"""Preparing the params of the library's starts. `graft.programs.params` decides their stored form."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from attrs import frozen

from graft.errors import InvalidParams
from graft.plan.validators import validated_params
from graft.programs.params import (
    convert_params,
)
from graft.programs.records import Program
from graft.sdk.transfers import prepare_transfer
from graft.sdk.waiters import is_small_json
from graft.storage.blobs.buffers import Blobs
from graft.use_cases.flows.values import payload_store


@frozen
class Submission:
    """The params of a start.

    Attributes:
        params: The stored values, with defaults.
        json_forms: The JSON forms of the instances among them, which is what earlier releases store.
        error: The error to raise unless the run exists, if a validator has refused a value.
    """

    params: dict[str, Any]
    json_forms: dict[str, Any]
    error: InvalidParams | None


def prepare_params(program: Program, flow: object, params: Mapping[str, Any] | None, uploads: Blobs) -> Submission:
    """Convert params for a flow object, path or name. Typed values go to `uploads`. Raises InvalidParams."""
    if params is not None and not isinstance(params, Mapping):
        raise InvalidParams(f"`params` must be a dict, not {type(params).__name__}")
    prepare_transfer(uploads)
    converted = convert_params(program, flow, params or {}, payload_store(uploads), checks_early=True)
    json_forms = {name: form for name, form in converted.forms.items() if name in converted.typed}
    return Submission(converted.forms | converted.typed, json_forms, converted.error)


def prepare_plain_params(program: Program, flow: object, params: Mapping[str, Any] | None) -> Submission | None:
    """Like `prepare_params`, but never block. Return None if that takes files, the user's validators or much work."""
    given = {} if params is None else params
    if not is_small_json(given) or validated_params(program.plan.root):
        return None
    converted = convert_params(program, flow, given, None, checks_early=True)
    if converted.typed:
        return None
    return Submission(converted.forms, {}, converted.error)


def check_no_secrets(program: Program, params: Mapping[str, Any]) -> None:
    """Raise InvalidParams if a start for the outbox has a secret param."""
    for param in program.plan.root.params:
        if param.secret and param.name in params:
            raise InvalidParams(
                f"the param `{param.name}` is secret, and the outbox would store it unencrypted",
                hint="let the task look the secret up, or start the run without `connection`",
            )
