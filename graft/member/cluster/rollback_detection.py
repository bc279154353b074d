"""Handling of a data directory that was rolled back to an older copy.

Only the leader can detect this (`graft.raft.replication.lost_entries`), so it notifies the member. The member marks the
directory as unusable and stops: it has also forgotten its votes, and could elect a leader that lacks committed entries.
"""

from __future__ import annotations

from typing import Final

import msgspec

from graft.engine.driver.host import Host
from graft.raft.effects import ReportForgotten
from graft.transport.rpc import PeerRpc
from graft.transport.rpc_endpoint import RpcRequest

KIND: Final = "forgotten"

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[int, str]).decode


class RollbackNotices:
    """The sender and receiver of rollback notices. The leader's observers are notified once per loss."""

    def __init__(self, host: Host, rpc: PeerRpc) -> None:
        self._host, self._rpc = host, rpc
        self._reported: set[tuple[str, int, int]] = set()
        host.driver.on_forgotten = self._report
        rpc.on(KIND, self._receive)

    def _report(self, report: ReportForgotten) -> None:
        text = (
            f"{report.id} acknowledged the log up to entry {report.acknowledged} but now matches only up to "
            f"{report.last}: its data directory was rolled back to an older copy, or its disk lost synced writes"
        )
        self._rpc.notify(report.id, KIND, _encode((report.incarnation, text)))
        loss = (report.id, report.incarnation, report.acknowledged)
        if loss not in self._reported:
            self._reported.add(loss)
            for observer in self._host.observers:
                observer.member_lost_data(report.id, text)

    def _receive(self, request: RpcRequest) -> None:
        try:
            incarnation, text = _decode(request.body)
        except ValueError:
            return  # sent by a newer version
        if incarnation == self._host.driver.identity.incarnation:  # otherwise it concerns a previous disk
            for observer in self._host.observers:
                observer.own_data_lost(f"{text} (reported by {request.source})")
