"""The decision whether a release of an app may ignore the stored params that its flow lacks.

One that holds its default is ignored. Any other carries a caller's intent, such as `dry_run=True`, and is ignored only
after a plain removal: the flow has no new param that could be its new name, and does not predate it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import msgspec

from graft.async_flows.replay.divergence import Diverged
from graft.plan.calls import ParamHistory
from graft.plan.tags import displayed


def check_unknown_params(
    stored: Mapping[str, Any], declared: Collection[str], histories: Mapping[str, ParamHistory]
) -> None:
    """Raise Diverged unless a flow with the `declared` params may ignore the other `stored` ones."""
    for name, value in stored.items():
        if name in declared:
            continue
        history = histories.get(name, ParamHistory())
        if history.default is not None and displayed(value) == msgspec.json.decode(history.default):
            continue
        # The message leaves out the value, which may be secret.
        problem = f"the run has a value for the param `{name}`, which the flow lacks in this release"
        if history.earlier is None or tuple(sorted(declared)) in history.earlier:
            hint = (
                f"the run continues once a release has `{name}`; to ignore its value, keep the param but do not use it"
            )
            raise Diverged(problem, hint=hint)
        if added := [other for other in declared if other not in stored]:
            hint = f"keep `{name}`, with a default, while runs have it, and use its value if it was renamed"
            raise Diverged(f"{problem}; it may have been renamed to `{added[0]}`", hint=hint)
