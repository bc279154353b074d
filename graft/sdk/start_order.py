"""The order in which a batch of starts is sent, by `enqueue_many` or from the outbox."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from graft.errors import ExpressionError
from graft.expressions import evaluate
from graft.plan import Plan
from graft.plan.params import params_read
from graft.plan.pools import key_text
from graft.plan.spilled import is_spilled, with_json_forms
from graft.plan.tags import escape_input, exported


def split_into_rounds(starts: Sequence[tuple[Plan, Mapping[str, Any], str]]) -> list[list[int]]:
    """Return the positions of starts in rounds. Each start is its plan, its params, and its alias, `coalesce` or id.

    The starts of a round are concurrent. So those that may share a name or a concurrency key go into successive rounds,
    where they take effect in their order, as in a loop.
    """
    keys = [_key_of(plan, params, name) for plan, params, name in starts]
    # A start whose key only the service can compute may share it with any other of its flow.
    sequential = {plan.name for (plan, _, _), key in zip(starts, keys, strict=True) if key is None}
    next_round = defaultdict[object, int](int)
    rounds = defaultdict[int, list[int]](list)
    for position, (plan, _, name) in enumerate(starts):
        key = (plan.name, None if plan.name in sequential else keys[position])
        number = max(next_round[name], next_round[key])
        rounds[number].append(position)
        next_round[name] = next_round[key] = number + 1
    return list(rounds.values())


def _key_of(plan: Plan, params: Mapping[str, Any], name: str) -> str | None:
    """Return a start's concurrency key, its `name` if it takes none, or None if the key is unknown."""
    policy = (plan.root.nodes[0] if plan.root.is_task else plan.root).concurrency
    if policy is None:
        return name
    read = set(params_read(policy.key))
    known = {param: value for param, value in with_json_forms(params).items() if param in read}
    if policy.key is None or len(known) < len(read) or any(map(is_spilled, known.values())):
        return None
    try:
        return key_text(exported(evaluate(policy.key, {"params": escape_input(known)}.__getitem__)))
    except ExpressionError, KeyError:  # It may read `run`.
        return None
