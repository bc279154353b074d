"""The separation of an attempt's secrets, which travel in `Job.secrets`, from its request in the store."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from graft.executors.interface import JobRejected
from graft.plan.records import SECRET_NAME_PREFIX
from graft.plan.spilled import decode_stored
from graft.worker.assignment import Assignment
from graft.worker.failures import StepFailure
from graft.worker.hosts.wire import Start
from graft.worker.logs.redaction import is_too_short
from graft.worker.secrets import SecretResolver

VARIABLE: Final = "GRAFT_JOB_SECRETS"
MAX_BYTES: Final = 120 << 10  # Linux limits a variable to 128 KiB


class JobSecrets(msgspec.Struct, omit_defaults=True):
    """The content of `VARIABLE`."""

    declared: dict[str, str] = {}  # by name
    hidden: list[str] = []  # the values of the secret params in `inputs`
    inputs: list[tuple[list[str | int], Any]] = []  # the parts of `Start.values` that contain one, by location

    def as_variables(self) -> dict[str, str]:
        """Return the environment variable, unless there are no secrets. Raises JobRejected."""
        data = msgspec.json.encode(self)
        if len(data) > MAX_BYTES:
            raise JobRejected(f"the step's secrets take {len(data)} bytes; the limit for a job is {MAX_BYTES}")
        return {VARIABLE: data.decode()} if self.declared or self.inputs else {}


def resolve_declared(assignment: Assignment, variables: Mapping[str, str], *, reads_files: bool) -> dict[str, str]:
    """Return the declared secrets that are available here. The job looks for the others where it runs."""
    resolved = {}
    for name, secret in assignment.secrets.items():
        if secret.source == "env" and variables.get(secret.ref):
            resolved[name] = variables[secret.ref]
        elif secret.source == "file" and reads_files:
            with suppress(StepFailure):
                resolved[name] = SecretResolver().resolve(secret, assignment.base)
    return resolved


def split_secrets(start: Start, node: str, declared: Mapping[str, str]) -> tuple[Start, JobSecrets]:
    """Return an attempt without secrets, and the secrets that its encoded `node` names or its inputs contain."""
    secrets = JobSecrets()
    for name, value in declared.items():
        if f'"{SECRET_NAME_PREFIX}{name}"' in node or re.search(rf"\b{re.escape(start.secrets[name].ref)}\b", node):
            secrets.declared[name] = value
    if not start.hidden:
        return start, secrets
    values = decode_stored(start.values)
    pending: list[tuple[list[str | int], Any]] = [([], values)]
    for location, container in pending:
        for key, value in container.items() if isinstance(container, dict) else enumerate(container):
            if hidden := _hidden_in(value, start.hidden):
                secrets.inputs.append(([*location, key], value))
                secrets.hidden = sorted({*secrets.hidden, *hidden})
                container[key] = None
            elif isinstance(value, (dict, list)):
                pending.append(([*location, key], value))
    return replace(start, values=msgspec.json.encode(values), hidden=frozenset()), secrets


def _hidden_in(value: Any, hidden: frozenset[str]) -> list[str]:
    """Return the secrets in a scalar or in the keys of a table."""
    if isinstance(value, dict):
        return [secret for key in value for secret in hidden if secret in key and not is_too_short(secret)]
    if not isinstance(value, (str, int, float)):
        return []
    text = str(value)
    return [secret for secret in hidden if secret and secret in text and (secret == text or not is_too_short(secret))]


def join_secrets(start: Start, secrets: JobSecrets) -> Start:
    """Reverse `split_secrets`."""
    if not secrets.inputs:
        return start
    values = decode_stored(start.values)
    for (*parents, last), value in secrets.inputs:
        container = values
        for key in parents:
            container = container[key]
        container[last] = value
    return replace(start, values=msgspec.json.encode(values), hidden=frozenset(secrets.hidden))
