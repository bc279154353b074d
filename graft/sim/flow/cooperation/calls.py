"""The observation of calls to other runs, and the delays that vary their order.

A call is held back on the leader, before it becomes a command. A new leader or a slow disk has the same effect in
production. The calls that one branch awaits in turn keep their order, since each starts after the previous one.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import Any, Final, NamedTuple

from graft.engine import Decide
from graft.engine.commands import CallPeer
from graft.engine.operations.peers import embedded_graph
from graft.errors import GraftError
from graft.expressions import ProgramCache
from graft.ids import StepKey
from graft.plan import peers
from graft.plan.actions import PeerAction
from graft.plan.sim_settings import SLOW
from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.interfaces import FlowMember
from graft.sim.rng import stream
from graft.statuses import REQUEST_PREFIX

REORDERED: Final = f"messages:{SLOW}"
"""The name of the variation in `--only`."""

# The longer delays let a mocked step overtake a message. None of them should expire a realistic timeout.
DELAYS_US: Final = (0, 0, 0, 10_000, 60_000, 150_000, 300_000)


class Mailbox(NamedTuple):
    """A signal of the runs of one flow. `flow` is empty for the main runs, and a request's name has its prefix."""

    flow: str
    signal: str


class Missing(NamedTuple):
    """A run or a deployed flow that a call has not found. `name` is an id, an alias with its prefix, or a flow."""

    name: str
    is_flow: bool


class CallObserver:
    """The calls to other runs in one simulation.

    Attributes:
        is_active: True once there has been such a call.
        mailboxes: Those to which a run has sent a message, or tried to.
        missing: The path of the first call that has not found each run or flow.
        awaited: The ids of the runs whose failure a flow has received.
        pending_starts: The ids of the runs that tasks have started or signalled, until the cluster has applied that.
    """

    def __init__(
        self, cluster: FlowCluster, programs: ProgramCache, main_ids: Container[str], vary: Callable[[str, str], bool]
    ) -> None:
        self._cluster = cluster
        self._programs = programs
        self._main_ids = main_ids
        self._vary = vary
        self.is_active = False
        self.mailboxes = set[Mailbox]()
        self.missing: dict[Missing, str] = {}
        self.awaited = set[str]()
        self.pending_starts = set[str]()
        # The flow time until which each call is held back, by its path.
        self._due_us: dict[str, int] = {}

    def attach(self, member: FlowMember) -> None:
        """Intercept the calls that a new process prepares whenever it leads."""
        peer_calls = member.orchestrator.peer_calls
        prepare = peer_calls.command

        def intercept(effect: Decide, action: PeerAction) -> CallPeer | None:
            if action.operation == "close":
                return prepare(effect, action)
            self.is_active = True
            path = self._cluster.step_path(member, effect.key)
            if self._is_held_back(path) or self.pending_starts:
                return None
            command = prepare(effect, action)
            if command is not None:
                self._observe(member, effect.key, path, action, command)
            return command

        peer_calls.command = intercept  # type: ignore[method-assign]

    def add_mailbox(self, run_id: str, flow: str, signal: str) -> None:
        """Note a signal that a task sends."""
        self.mailboxes.add(Mailbox("" if run_id in self._main_ids else flow, signal))

    def _is_held_back(self, path: str) -> bool:
        seed = self._cluster.seed
        if path not in self._due_us:
            delay_us = stream(seed, REORDERED, path).choice(DELAYS_US) if seed else 0
            if delay_us and not self._vary(REORDERED, "some calls to other runs will be slow, which reorders them"):
                delay_us = 0
            self._due_us[path] = self._cluster.now_us + delay_us
        return self._cluster.now_us < self._due_us[path]

    def _observe(self, member: FlowMember, key: StepKey, path: str, action: PeerAction, command: CallPeer) -> None:
        error_type = "" if command.error is None else command.error.type
        if error_type == peers.UNKNOWN_FLOW:
            self.missing.setdefault(Missing(action.flow, is_flow=True), path)
        elif error_type == peers.UNKNOWN_RUN:
            alias = self._argument(member, key, action, "alias")
            name = peers.ALIAS_PREFIX + alias if alias else self._argument(member, key, action, "id")
            self.missing.setdefault(Missing(name, is_flow=False), path)
        if command.peer is None:
            return
        if error_type == peers.FAILED:
            self.awaited.add(command.peer.id)
        if action.operation in ("signal", "request"):
            prefix = REQUEST_PREFIX if action.operation == "request" else ""
            signal = f"{prefix}{self._argument(member, key, action, 'name')}"
            self.mailboxes.add(Mailbox(self._recipient(member, action, command), signal))

    def _recipient(self, member: FlowMember, action: PeerAction, command: CallPeer) -> str:
        assert command.peer is not None
        if command.start is not None:
            return action.flow or embedded_graph(action.plan).plan.name
        return "" if command.peer.id in self._main_ids else member.orchestrator.values.run(command.peer.no).name

    def _argument(self, member: FlowMember, key: StepKey, action: PeerAction, name: str) -> Any:
        tree = dict(action.with_[1:]).get(("const", name))
        try:
            return None if tree is None else self._programs[tree](member.orchestrator.values.lookup(*key))
        except GraftError:  # The call itself reports that.
            return None
