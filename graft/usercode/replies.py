"""Conversion of a run's replies and published state to the type that a caller has named in `returns`."""

from __future__ import annotations

from typing import Any

from graft.usercode.typed_arguments import convert_result
from graft.values import Decoder


def convert_reply(returns: Any, stored: Any, decoder: Decoder, *, run_id: str, name: str) -> Any:
    """Convert the reply to the request `name`, given in stored form. Raises ValueError if it does not fit."""
    return _convert(returns, stored, decoder, f"run {run_id} has handled the request `{name}`, but its reply")


def convert_state(returns: Any, stored: Any, decoder: Decoder, *, run_id: str) -> Any:
    """Convert the table of published fields, given in stored form. Raises ValueError if it does not fit."""
    return _convert(returns, stored, decoder, f"the state of run {run_id}")


def _convert(returns: Any, stored: Any, decoder: Decoder, subject: str) -> Any:
    if returns is Any:
        return decoder.decode(stored)
    try:
        return convert_result(returns, stored, decoder)
    except ValueError as error:
        raise ValueError(f"{subject} does not match `returns`: {error}") from None
