"""Secret params: encrypted at rest, decrypted for expressions, and redacted everywhere else.

Any expression may read a secret param, so results are redacted before they are stored. Only a secret param of a
sub-flow receives the value intact.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from attrs import evolve
from msgspec.structs import replace

from graft.engine.commands import Decision
from graft.engine.driver.state.reason_formatting import reason_of
from graft.errors import ExpressionError
from graft.plan import ErrorRecord, Param
from graft.security.encryption import SecretCipher
from graft.worker.logs.redaction import MASK_TEXT, Redactor

NOTHING: Final[frozenset[str]] = frozenset()


def encrypt(cipher: SecretCipher, run_id: str, params: Iterable[Param], values: Mapping[str, Any]) -> dict[str, Any]:
    """Encrypt the secret values. Raises UsageError if no key is configured."""
    stored = dict(values)
    for param in params:
        if param.secret and param.name in stored:
            stored[param.name] = cipher.encrypt(stored[param.name], _associated_data(run_id, param))
    return stored


def decrypt(cipher: SecretCipher, run_id: str, params: Iterable[Param], stored: Mapping[str, Any]) -> dict[str, Any]:
    """Decrypt the secret values. Raises ExpressionError if this member cannot."""
    values = dict(stored)
    for param in params:
        if param.secret and param.name in values:
            values[param.name] = cipher.decrypt(values[param.name], _associated_data(run_id, param))
    return values


def stored_secrets(
    cipher: SecretCipher, run_id: str, params: Iterable[Param], stored: Mapping[str, Any]
) -> frozenset[str]:
    """Return the strings to redact. Values that cannot be decrypted are skipped, since no local step can read them."""
    strings: set[str] = set()
    for param in params:
        if param.secret and param.name in stored:
            with suppress(ExpressionError):
                strings.update(_strings(cipher.decrypt(stored[param.name], _associated_data(run_id, param))))
    return frozenset(strings)


def plaintext_secrets(params: Iterable[Param], values: Mapping[str, Any]) -> frozenset[str]:
    """Return the strings to redact from params that are not yet encrypted."""
    return frozenset(text for param in params if param.secret for text in _strings(values.get(param.name)))


def mask(params: Iterable[Param], values: Mapping[str, Any]) -> dict[str, Any]:
    """Mask the secret values for display."""
    secret = {param.name for param in params if param.secret}
    return {name: MASK_TEXT if name in secret else value for name, value in values.items()}


def redact_decision(decision: Decision, hidden: frozenset[str]) -> Decision:
    """Redact a decision. Sub-flow params are already redacted or encrypted."""
    redactor = redactor_of(hidden)
    data = decision.data
    if data is not None and decision.kind != "params":
        data = redactor.json(data)
    if decision.error is None:
        return replace(decision, data=data, reason=redactor.message(decision.reason))
    error = _redact_error(decision.error, redactor)
    return replace(decision, data=data, reason=reason_of(error), error=error)


@lru_cache(maxsize=64)
def redactor_of(hidden: frozenset[str]) -> Redactor:
    return Redactor(hidden)


def _redact_error(error: ErrorRecord, redactor: Redactor) -> ErrorRecord:
    cause = tuple(_redact_error(inner, redactor) for inner in error.cause)
    return evolve(error, title=redactor.message(error.title), detail=redactor.excerpt(error.detail), cause=cause)


def _associated_data(run_id: str, param: Param) -> str:
    return f"{run_id}\0{param.name}"


def _strings(value: Any) -> Iterator[str]:
    """Yield every string and number in a value."""
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from _strings(item)
    elif isinstance(value, str):
        yield value
    elif value is not None and not isinstance(value, bool):
        yield str(value)
