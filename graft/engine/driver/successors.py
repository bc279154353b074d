"""The leader's part in passing unread messages to the next run of an alias (`graft.engine.operations.handover`).

The successor gets the params with which its predecessor started, since those of every sender had to match them.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgspec

from graft.api.validation import validate_params
from graft.engine import Engine
from graft.engine.commands import PassMessages
from graft.engine.driver.engine_time import EngineTime
from graft.engine.driver.state.answers import has_same_signals
from graft.engine.driver.state.evaluation import concurrency_key
from graft.engine.driver.state.run_ids import derived_run_id, unique_text
from graft.engine.driver.state.secret_params import decrypt
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.graph import PlanGraph
from graft.engine.records import DeployedVersion, Run
from graft.errors import GraftError, InvalidParams
from graft.expressions.budget import Strictness
from graft.plan.apps import is_same_app
from graft.plan.spilled import with_json_forms


class Successors:
    """The builder of `PassMessages` commands."""

    def __init__(self, engine: Engine, view: StateView, values: Values, time: EngineTime) -> None:
        self._engine = engine
        self._view = view
        self._values = values
        self._time = time

    def command(self, no: int) -> PassMessages | None:
        """Return the command for a finished run, or None if it has no messages to pass on any more."""
        run = self._engine.state.runs.get(no) or self._view.run(no)
        if run is None or not run.passing:
            return None
        try:
            # Start the current version of the flow if that accepts the params and the signals, and else the run's own.
            own = self._values.plan(run.no)
            params = decrypt(self._values.cipher, run.id, own.plan.root.params, self._values.params(run.no, 0))
            if (version := self._current_version(run)) is not None:
                current = self._view.plan(version.plan)
                assert current is not None, "the plan of a deployed version is never dropped"
                if has_same_signals(own.plan, current.plan):
                    with suppress(InvalidParams):
                        validate_params(current.plan, with_json_forms(params))
                        return self._start(run, current, version.base, validate_params(current.plan, params))
            return self._start(run, own, run.base, params)
        except GraftError as error:
            return PassMessages(run.no, run.generation, problem=error.message, **self._time.stamp())

    def _current_version(self, run: Run) -> DeployedVersion | None:
        """Return the current version of a run's flow, if the run has a deployed version or belongs to an app."""
        deployment = self._engine.state.deployments.get(run.name)
        if deployment is None:
            return None
        is_deployed = any(version.plan == run.plan and version.base == run.base for version in deployment.versions)
        return deployment.current if is_deployed or is_same_app(deployment.current.base, run.base) else None

    def _start(self, run: Run, graph: PlanGraph, base: str, params: Mapping[str, Any]) -> PassMessages:
        plan = graph.plan
        run_id = derived_run_id(run, plan, unique_text(run, f"successor {run.generation} {run.id}"))
        stored = msgspec.json.encode(self._values.encrypt_params(run_id, plan.root, params))
        # Refusing the key would strand the messages that the run has already accepted.
        key = concurrency_key(plan, run_id, params, self._time.clock(), Strictness.LENIENT)
        return PassMessages(run.no, run.generation, run_id, graph.hash, stored, base, key, **self._time.stamp())
