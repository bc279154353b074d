"""Dispatch of a process's events, effects and messages to its oracles."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft import messages as ms
from tests.simulators.raft.checks.acks import AckOracle
from tests.simulators.raft.checks.disk import DiskOracle
from tests.simulators.raft.oracles.budgets import BudgetOracle
from tests.simulators.raft.oracles.leadership import LeadershipOracle
from tests.simulators.raft.oracles.leases import LeaseOracle
from tests.simulators.raft.oracles.retention import RetentionOracle
from tests.simulators.raft.oracles.versions import VersionOracle
from tests.simulators.raft.oracles.voting import VotingOracle
from tests.simulators.raft.process import SimulatedProcess


class Oracles:
    """The oracles of one process. Subscriptions are by type, since most events concern few of them."""

    def __init__(self, process: SimulatedProcess) -> None:
        self.process = process
        self.disk = DiskOracle(process)
        self.acks = AckOracle(process)
        self.voting = VotingOracle(process)
        self.leading = LeadershipOracle(process)
        self.versions = VersionOracle(process)
        self.leases = LeaseOracle(process)
        self.retention = RetentionOracle(process)
        self.budgets = BudgetOracle(process, self.retention)
        self._effect_hooks: dict[type[Any], tuple[Callable[[Any], None], ...]] = {
            fx.Persist: (self.leading.on_persist, self.versions.on_persist, self.retention.on_persist),
            fx.Send: (self._on_send,),
            fx.SwitchToSnapshot: (self.versions.on_switch, lambda effect: self.budgets.on_switch()),
            fx.DropHeld: (lambda effect: self.acks.on_drop_held(),),
            fx.ApplyEntries: (self.budgets.on_apply,),
            fx.ReadEntries: (self.budgets.on_read,),
            fx.AnswerRead: (self.budgets.on_response, self.leases.on_response),
            fx.RefuseRead: (self.budgets.on_response,),
            fx.RefuseProposal: (self.leading.on_rejection,),
            fx.AnswerRequest: (self.leading.on_response,),
            fx.PurgeLog: (self.retention.on_purge,),
            fx.DropSnapshot: (self.retention.on_drop_snapshot,),
            fx.ReportMembership: (self._on_membership,),
        }
        self._send_hooks: dict[type[Any], tuple[Callable[[Any], None], ...]] = {
            ms.AppendEntries: (self.budgets.on_send,),
            ms.AppendReply: (self.acks.on_send,),
            ms.Heartbeat: (self.leases.on_send,),
            ms.RequestVote: (self.voting.on_send, self.leading.on_send),
            ms.TimeoutNow: (self.leases.on_send, self.leading.on_timeout_now),
            ms.VoteReply: (self.voting.on_send,),
        }
        self._receive_hooks: dict[type[Any], tuple[Callable[[Any], None], ...]] = {
            ms.AppendEntries: (self.voting.on_receive,),
            ms.AppendReply: (self.leading.on_receive, self.versions.on_receive),
            ms.Heartbeat: (self.voting.on_receive,),
            ms.HeartbeatReply: (self.leading.on_receive, self.versions.on_receive, self.leases.on_receive),
            ms.InstallSnapshot: (self.voting.on_receive,),
            ms.RequestVote: (self.voting.on_receive,),
            ms.SnapshotReply: (self.leading.on_receive,),
        }
        self._event_hooks: dict[type[Any], tuple[Callable[[Any], None], ...]] = {
            ev.EntriesApplied: (self.budgets.before_event,),
            ev.EntriesRead: (self.budgets.before_event,),
            ev.MembershipChangeRequested: (self.leading.before_event,),
            ev.MessageReceived: (self._on_receive,),
            ev.Persisted: (self.budgets.before_event,),
            ev.ReadRequested: (self.leases.before_event, self.budgets.before_event),
            ev.TransferRequested: (self.leading.before_event,),
            ev.VersionRequested: (self.leading.before_event,),
        }

    def before_event(self, event: ev.Event) -> None:
        """Observe an event before the core handles it."""
        for callback in self._event_hooks.get(type(event), ()):
            callback(event)
        self.retention.before_event(event)

    def _on_receive(self, event: ev.MessageReceived) -> None:
        message = event.message
        for callback in self._receive_hooks.get(type(message), ()):
            callback(message)

    def on_effect(self, effect: fx.Effect) -> None:
        """Observe an effect before the driver executes it."""
        for callback in self._effect_hooks.get(type(effect), ()):
            callback(effect)

    def _on_send(self, effect: fx.Send) -> None:
        message = effect.message
        for callback in self._send_hooks.get(type(message), ()):
            callback(message)

    def _on_membership(self, effect: fx.ReportMembership) -> None:
        if not effect.committed:
            self.leases.configuration_changed()

    def on_write(self, effect: fx.Persist | fx.SwitchToSnapshot) -> None:
        """Observe a write after the watch has recorded it."""
        self.disk.on_write(effect)

    def on_synced(self, ticket: int) -> None:
        """Observe that all writes up to `ticket` are durable."""
        self.disk.on_synced(ticket)

    def on_transmit(self, message: ms.Message) -> None:
        """Observe the transmission of a message that vouches for durable state."""
        self.acks.on_transmit(message)
        self.voting.on_transmit(message)

    def after_event(self, event: ev.Event) -> None:
        """Check the invariants after an event's effects have been executed."""
        kind = type(event)
        self.disk.check_state()
        if kind is ev.MessageReceived or kind is ev.Persisted:
            self.acks.after_event(event)
        self.voting.after_event()
        self.leading.after_event()
        self.versions.after_event()
        if kind is ev.ReadRequested:
            self.leases.after_event(event)
        self.retention.after_event(event)
        if kind is ev.DeadlinePassed:
            self.budgets.after_event(event)
