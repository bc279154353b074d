"""Bugs in Trio code: the cluster, worker, drivers and client. Only the full tier runs these, using `FLOW`."""

from __future__ import annotations

from typing import Final

from tests.simulators.raft.bugbank.mutation import Bug, edit, synthetic

FLOW: Final = """
graft = 1
name  = "hunted"

[nodes.list]
value = [1, 2, 3]

[nodes.pay]
for_each = "${ list.out }"
run      = "pay"
retry    = { attempts = 5 }

[nodes.ask]
run     = "ask"
timeout = "2s"
catch   = [{ on = ["timeout"], to = "guess" }]

[nodes.guess]
run = "guess"

[nodes.send]
needs  = ["pay"]
run    = "send"
effect = "once"

[sim.mock.ask]
latency = "3s"

[sim.mock.send]
latency = "4s"
"""

BUGS: Final[tuple[Bug, ...]] = (
    synthetic(
        "shell1",
        "what a leader did not answer is not asked again",
        edit("member.cluster.submission:SubmissionQueue._replied", "self._requeue(batch.items)", "pass"),
    ),
    synthetic(
        "shell2",
        "a command that the log refused for a moment is dropped",
        edit("member.cluster.submission:SubmissionQueue._rejected", "self._requeue([item])", "pass"),
    ),
    synthetic(
        "shell3",
        "attempts that waited for a lease are forgotten",
        edit("member.cluster.leases:Lease._caught_up", "self._host.start_held()", "pass"),
    ),
    synthetic(
        "shell4",
        "role changes are not signalled",
        edit("raft.driver.driver:RaftDriver._report_role", "self._role_changed.set()", "pass"),
    ),
    synthetic(
        "shell5",
        "the log writer is not woken",
        edit("raft.driver.syncer:Writer.wake", "self._wake.set()", "pass"),
    ),
    synthetic(
        "shell6",
        "a batch counts as synced while it is being written",
        edit("raft.driver.syncer:_Commit.run", "if self._result is None:", "if False:"),
        edit(
            "raft.driver.syncer:_Commit.run",
            "assert self._result is not None",
            "return await trio.lowlevel.checkpoint()",
        ),
    ),
    synthetic(
        "shell7",
        "a step's timeout never starts",
        edit("worker.worker:Worker._run_to_outcome", "attempt.start_timeout()", "pass"),
    ),
    synthetic(
        "shell8",
        "a cancelled attempt does not settle",
        edit(
            "worker.worker:Worker._run_next",
            "attempt.settle(attempt.assignment,",
            "attempt.cancel_requested or attempt.settle(attempt.assignment,",
        ),
    ),
    synthetic(
        "shell9",
        "leader tasks continue after losing leadership",
        edit(
            "engine.driver.leader_tasks:LeaderTasks._lead",
            "while self._driver.leads and self._driver.term == term:",
            "while True:",
        ),
    ),
    synthetic(
        "shell10",
        "a result references an unreplicated artifact",
        edit(
            "member.cluster.files:FileExchange.replicate",
            "while not has_quorum(self._voters(), replicas):",
            "while False:",
        ),
    ),
    synthetic(
        "shell11",
        "a watch restarts from the beginning after failover",
        edit("client.streams:Watch._deliver", "self.request.after = event.seq", "pass"),
    ),
    synthetic(
        "shell12",
        "an event stream ends before its run has finished",
        edit("service.runs:Runs.watch", "if self._is_finished(run):", "if after:"),
    ),
    synthetic(
        "shell13",
        "an artifact is removed before a result references it",
        edit(
            "service.maintenance.blob_collector:FileCollector._safe_cutoff",
            "return min([now, *(start - SKEW_SECONDS for start in starts)])",
            "return now",
        ),
    ),
)
