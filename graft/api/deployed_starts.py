"""Starting a flow by name.

The name is resolved to an ordinary `Start`, so the rules for run ids, secrets and environments apply unchanged.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from graft.api.protocol import RunReader
from graft.api.starts import Start
from graft.errors import UnknownRun


async def deployed_start(reader: RunReader, name: str, params: Mapping[str, Any], run_id: str | None = None) -> Start:
    """Return the request that starts the current version of a flow. Raises UnknownFlow.

    If `run_id` is a run of that flow, its version is used instead, so that a start can be repeated after a deploy.
    """
    content = (await reader.deployment(name)).content
    with suppress(UnknownRun):
        if run_id and (run := await reader.get(run_id, brief=True, summarize=True)).name == name:
            return Start(run.plan, params, run.flow_base, run_id)
    return Start(content.plan, params, content.base, run_id)
