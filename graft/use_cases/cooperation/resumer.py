"""The resumption of the interrupted runs that live flows message or wait for, in the owner of a data directory.

A handle of the library resumes its run in the environment of its program. A flow's handle does the same in the
environment of the flow's run, with the same checks. It cannot be left to the command that follows the run, since there
may be none, and since a signal's step finishes at once.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NoReturn

import trio

from graft.dispatch.run_environments import RunEnvironments
from graft.engine import Happened
from graft.engine.driver.host import Host
from graft.engine.driver.observer import MemberObserver
from graft.engine.records import NONE, Run, Step
from graft.errors import GraftError
from graft.namespaces import unqualified
from graft.plan.actions import PeerAction
from graft.plan.calls import is_async
from graft.statuses import INTERRUPTED
from graft.worker.hosts.caller import CallerEnvironment

ResumeRun = Callable[[Run, CallerEnvironment], Awaitable[None]]


class PeerResumer(MemberObserver):
    """An observer that calls `resume` with each such run, and the environment in which it should continue."""

    def __init__(
        self, host: Host, environments: RunEnvironments, resume: ResumeRun, notify: Callable[[str], None]
    ) -> None:
        self._host = host
        self._environments = environments
        self._resume = resume
        self._notify = notify
        # Runs are interrupted when an owner starts, so without such a run there is nothing to watch for.
        self._interrupted = {run.no for run in host.engine.state.live_runs() if run.paused == INTERRUPTED}
        self._wanted: dict[int, CallerEnvironment] = {}
        self._refused: set[tuple[int, CallerEnvironment]] = set()
        self._wakeup = trio.Event()
        host.observers.append(self)

    def run_changed(self, batch: Happened) -> None:
        state = self._host.engine.state
        run = state.runs.get(batch.run)
        if run is not None and run.paused == INTERRUPTED:
            self._interrupted.add(run.no)
            return
        self._interrupted.discard(batch.run)
        if not self._interrupted or (run is None and self._host.view.run(batch.run) is None):
            return
        if not any(map(is_async, self._host.values.plan(batch.run).plan.blocks)):
            return

        for event in batch.events:
            if event.kind == "resumed":
                for step in state.steps_of_run(batch.run):
                    if step.awaits_peer:
                        self._want(step, batch.run_id)
            elif event.kind in ("waiting", "succeeded") and event.ordinal != NONE:
                changed = self._host.values.step(batch.run, event.scope, event.ordinal)
                if changed is not None:
                    self._want(changed, batch.run_id)

    def _want(self, step: Step, run_id: str) -> None:
        if step.peer is None or step.peer.no not in self._interrupted or self._only_reads(step):
            return
        peer = self._host.engine.state.runs.get(step.peer.no)
        environment = self._environments.caller_of(run_id)
        if environment is None and peer is not None and self._environments.keeps_server_environment(peer):
            environment = self._environments.own
        if environment is not None and (step.peer.no, environment) not in self._refused:
            self._wanted[step.peer.no] = environment
            self._wakeup.set()

    def _only_reads(self, step: Step) -> bool:
        values = self._host.values
        action = values.paths.node(values.scope(step.run, step.scope), step.ordinal).action
        return not step.awaits_peer and isinstance(action, PeerAction) and action.operation in ("find", "state")

    async def run(self) -> NoReturn:
        """Resume runs as they are needed, until cancelled."""
        while True:
            await self._wakeup.wait()
            self._wakeup = trio.Event()
            await self.flush()

    async def flush(self) -> None:
        """Resume the runs that are needed now."""
        while self._wanted:
            number, environment = self._wanted.popitem()
            run = self._host.engine.state.runs.get(number)
            if run is None or run.paused != INTERRUPTED:
                continue
            try:
                await self._resume(run, environment)
            except GraftError as error:
                self._refused.add((number, environment))
                # A command that waits for the run tries again, perhaps accepting the difference, and reports that.
                if run.paused == INTERRUPTED and number not in self._host.engine.state.peer_calls:
                    self._notify(f"warning: run {unqualified(run.id)} has a message, but stays interrupted: {error}")
