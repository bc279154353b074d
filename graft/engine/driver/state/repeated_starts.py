"""Comparison of a start with the existing run that has its id or alias, and possibly another version of the flow."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from graft.plan import Plan
from graft.plan.spilled import decode_stored, with_json_forms


def has_params(stored: bytes | None, plan: Plan, given: bytes, named: Iterable[str]) -> bool:
    """Return whether a run's `stored` params equal the `named` ones among those `given` for `plan`."""
    new = _encoded_params(given)
    # A param that was added after the run started has its default there.
    defaults = {param.name: _canonical(param.default) for param in plan.root.params if param.default}
    old = defaults | _encoded_params(stored or b"{}")
    return all(new[name] == old.get(name) for name in named)


def _encoded_params(data: bytes) -> dict[str, bytes]:
    """Return the canonical JSON of each param in a stored object. An instance equals its JSON form."""
    params = with_json_forms(decode_stored(data))
    return {name: _canonical(msgspec.json.encode(value)) for name, value in params.items()}


def _canonical(text: str | bytes) -> bytes:
    """Return JSON with sorted keys, in which `4.0` is `4`. Callers differ in how they write a whole `float`."""

    def read_float(digits: str) -> float:
        number = float(digits)
        return int(number) if number.is_integer() else number

    return msgspec.json.encode(msgspec.json.Decoder(float_hook=read_float).decode(text), order="sorted")
