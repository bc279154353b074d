"""Comparison of a start with the run that it finds, which may have another version of the flow.

A start by id or alias must match in the params that its caller has passed, and one with a `coalesce` key in all.
A flow's run stores its defaults, but a task's does not, so a start brings their digests (`Start.default_digests`).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

import msgspec

from graft.engine.records import Run
from graft.engine.state import State
from graft.plan import Plan
from graft.plan.defaults import FieldPath, defaults_in_summary, differs_only_in_defaults
from graft.plan.spilled import decode_stored, json_summary, with_json_forms
from graft.plan.task_runs import argument_digest, canonical_json


class ParamsMatch(NamedTuple):
    """The result of comparing the params of a start with those of a run.

    Attributes:
        in_passed: Whether the run has the params that the caller has passed.
        only_in_passed: Whether it has those, but was given a value for another that may not be the default.
        in_all: Whether both are known to stand for the same call.
    """

    in_passed: bool = False
    only_in_passed: bool = False
    in_all: bool = False


def shares_defaults(state: State, run: Run, base: str) -> bool:
    """Return whether a starter with this base has the release that has started a run, and that would execute it."""
    deployment = state.deployments.get(run.name)
    return run.base == base and (deployment is None or deployment.current.base == base)


def compare_params(
    stored: bytes | None, plan: Plan, given: bytes, named: Collection[str], digests: Mapping[str, str] | None
) -> ParamsMatch:
    """Compare a run's `stored` params with those `given` for `plan`, of which the caller has passed the `named` ones.

    `digests` has the defaults of a task, and is None unless the starter `shares_defaults` with the run. A field that
    only one side has does not count if it holds its default.
    """
    new_params = decode_stored(given)
    old_params = decode_stored(stored or b"{}")
    new = _encoded_params(new_params)
    # A param that was added after the run started has its default there.
    defaults = {param.name: canonical_json(param.default) for param in plan.root.params if param.default}
    old = defaults | _encoded_params(old_params)

    def is_same(name: str) -> bool:
        if name not in old or name not in new:
            value = new[name] if name in new else old[name]
            return digests is not None and digests.get(name) == argument_digest(value)
        return new[name] == old[name] or differs_only_in_defaults(
            msgspec.json.decode(new[name]),
            _default_paths(new_params[name]),
            msgspec.json.decode(old[name]),
            _default_paths(old_params.get(name)),
        )

    if not all(map(is_same, named)):
        return ParamsMatch()
    if not all(is_same(name) for name in old_params if name not in named):
        return ParamsMatch(in_passed=True, only_in_passed=True)
    return ParamsMatch(in_passed=True, in_all=digests is not None or all(name in old_params for name in named))


def _default_paths(param: Any) -> set[FieldPath]:
    summary = json_summary(param)
    return set() if summary is None else defaults_in_summary(summary)


def _encoded_params(params: dict[str, Any]) -> dict[str, bytes]:
    """Return the canonical JSON of each stored param. An instance equals its JSON form."""
    return {name: canonical_json(msgspec.json.encode(value)) for name, value in with_json_forms(params).items()}
