"""Comparison of a start with the existing run that has its id or alias, and possibly another version of the flow."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from graft.plan import Plan
from graft.plan.defaults import FieldPath, defaults_in_summary, differs_only_in_defaults
from graft.plan.spilled import decode_stored, json_summary, with_json_forms


def has_params(stored: bytes | None, plan: Plan, given: bytes, named: Iterable[str]) -> bool:
    """Return whether a run's `stored` params equal the `named` ones among those `given` for `plan`.

    A field that only one of them has does not count if it holds its default.
    """
    new_params = decode_stored(given)
    old_params = decode_stored(stored or b"{}")
    new = _encoded_params(new_params)
    # A param that was added after the run started has its default there.
    defaults = {param.name: _canonical(param.default) for param in plan.root.params if param.default}
    old = defaults | _encoded_params(old_params)

    def is_same(name: str) -> bool:
        if name not in old:
            return False
        return new[name] == old[name] or differs_only_in_defaults(
            msgspec.json.decode(new[name]),
            _default_paths(new_params[name]),
            msgspec.json.decode(old[name]),
            _default_paths(old_params.get(name)),
        )

    return all(map(is_same, named))


def _default_paths(param: Any) -> set[FieldPath]:
    summary = json_summary(param)
    return set() if summary is None else defaults_in_summary(summary)


def _encoded_params(params: dict[str, Any]) -> dict[str, bytes]:
    """Return the canonical JSON of each stored param. An instance equals its JSON form."""
    return {name: _canonical(msgspec.json.encode(value)) for name, value in with_json_forms(params).items()}


def _canonical(text: str | bytes) -> bytes:
    """Return JSON with sorted keys, in which `4.0` is `4`. Callers differ in how they write a whole `float`."""

    def read_float(digits: str) -> float:
        number = float(digits)
        return int(number) if number.is_integer() else number

    return msgspec.json.encode(msgspec.json.Decoder(float_hook=read_float).decode(text), order="sorted")
