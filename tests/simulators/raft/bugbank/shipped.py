"""Twenty bugs from other systems, and one from Graft. A letter marks a variant (`d`: in the driver)."""

from __future__ import annotations

from typing import Final

from tests.simulators.raft.bugbank.mutation import Bug, Edit, edit

BUGS: Final[tuple[Bug, ...]] = (
    Bug(
        "1",
        "vote not synced before the reply",
        "Zookeeper and many first Rafts",
        (edit("raft.outbox:vote_waits", "return reply.granted and not reply.pre_vote", "return False"),),
    ),
    Bug(
        "2",
        "append acknowledged before the sync",
        "Redpanda (write caching), MongoDB",
        (edit("raft.outbox:append_waits", "return reply.success and reply.match > log.durable", "return False"),),
    ),
    Bug(
        "2d",
        "driver sends append replies before the sync",
        "every driver that sends from one queue",
        (
            edit(
                "raft.driver.writes:WriteQueue.hold",
                "if self.is_synced(after):",
                'if after <= self._synced or type(message).__name__ == "AppendReply":',
            ),
        ),
    ),
    Bug(
        "3",
        "single-server membership change without a commit in the current term",
        "the dissertation's own algorithm, Ongaro 2015",
        (
            edit(
                "raft.membership.changes:rejection_reason",
                'return "" if proposals.committed_in_term(s) else "too_early"',
                'return ""',
            ),
            edit("raft.membership.changes:plan", "before if before != after else ()", "()"),
        ),
    ),
    Bug(
        "4",
        "commit of an older term by counting",
        "figure 8 of the paper",
        (edit("raft.replication.commit:may_commit", "return s.log.term_at(index) == s.term", "return True"),),
    ),
    Bug(
        "5",
        "read index before the first commit of the term",
        "etcd raft 7331",
        (edit("raft.rounds:may_read", "return proposals.committed_in_term(s)", "return True"),),
    ),
    Bug(
        "6",
        "read index confirmed by duplicate replies from an older round",
        "hashicorp/raft verify-leader",
        (
            edit("raft.leader:handle_heartbeat_reply", "if m.round > p.round:", "if m.round:"),
            edit("raft.leader:handle_append_reply", "if m.round > p.round:", "if m.round:"),
            edit("raft.rounds:record_ack", "p.round = round", "p.round = s.lead.round"),
        ),
        (("check_quorum", False), ("lease_reads", False)),
        "net.echo",
    ),
    Bug(
        "7",
        "pre-vote grants counted as votes",
        "dragonboat, early pre-vote patches",
        (
            edit(
                "raft.election:matches_campaign",
                'return s.role == "pre_candidate" and',
                'return (s.role == "candidate" and m.term == s.term) or s.role == "pre_candidate" and',
            ),
        ),
    ),
    Bug(
        "8",
        "duplicate vote replies counted twice",
        "Xraft, WRaft",
        (
            edit(
                "raft.election:record_vote",
                "s.votes[m.source] = s.votes.get(m.source, False) or m.granted",
                "again = m.source in s.votes and m.granted\n"
                "    free = [id for id in s.view.peers if id not in s.votes]\n"
                "    s.votes.setdefault(free[0] if again and free else m.source, m.granted)",
            ),
        ),
    ),
    Bug(
        "9",
        "removed server disrupts with higher terms",
        "section 6 of the paper; RethinkDB",
        (
            edit(
                "raft.election:should_ignore",
                "return timing.is_vote_withheld(s) and not request.transfer",
                "return False",
            ),
        ),
        (("pre_vote", False),),
    ),
    Bug(
        "10",
        "snapshot keeps the old effective membership",
        "openraft, RedisRaft",
        (
            edit(
                "raft.replication.snapshot_install:restored_membership",
                "return meta.configuration_index, meta.configuration",
                "return s.configurations[-1]",
            ),
        ),
    ),
    Bug(
        "11",
        "match indexes not sorted before taking the median",
        "Xraft",
        (edit("raft.quorum:sort_descending", "values.sort(reverse=True)", "pass"),),
    ),
    Bug(
        "12",
        "truncation on an append that matches",
        "logcabin's early code, many others",
        (
            edit(
                "raft.log:Log.first_conflict",
                "if entry.index > self.last or self.term_at(entry.index) != entry.term:",
                "if True:",
            ),
        ),
    ),
    Bug(
        "13",
        "vote and log writes reordered",
        "a writer that lets votes go first",
        (
            edit(
                "raft.driver.writes:WriteQueue.enqueue",
                "self._queue.append(write)",
                "vote = isinstance(write, fx.Persist) and not write.entries and write.truncate_from is None\n"
                "    (self._queue.appendleft if vote else self._queue.append)(write)",
            ),
        ),
    ),
    Bug(
        "14",
        "stale acknowledgement after a log reversion",
        "etcd raft, async storage writes",
        (edit("raft.log:Log.truncate", "clip(self.pending, self.last)", "pass"),),
    ),
    Bug(
        "14d",
        "driver keeps held replies across a term change",
        "etcd raft, async storage writes",
        (edit("raft.driver.writes:WriteQueue.drop_held", "self._held.clear()", "pass"),),
    ),
    Bug(
        "15",
        "member id reused after a wipe",
        "operators of Consul, etcd",
        (Edit("tests.simulators.raft.disk:MemberDisk.renew", "self.incarnation += 1", "pass"),),
    ),
    Bug(
        "16",
        "lease read with a pause longer than the lease",
        "TiKV, YugabyteDB",
        (
            edit("raft.rounds:lease_valid", "and s.now < s.lead.lease_until", ""),
            edit(
                "raft.driver.requests:Requests._run_query",
                "if read.valid_until is not None and self._clock.monotonic() > read.valid_until:",
                "if False:",
            ),
        ),
        (("lease_reads", True),),
    ),
    Bug(
        "16r",
        "lease read after a restarted follower voted at once",
        "leases kept only in memory",
        (edit("raft.election:start", "if s.config.lease_reads and restarted", "if False and restarted"),),
        (("lease_reads", True),),
    ),
    Bug(
        "17",
        "fsync error retried",
        "PostgreSQL 2018, many others",
        (edit("raft.driver.lanes:WriteLane.fail", "isinstance(error, StoreFull)", "isinstance(error, StorageError)"),),
    ),
    Bug(
        "18",
        "checksum failure taken for the end of the log",
        "Zookeeper, LogCabin (FAST 2018)",
        (
            edit(
                "raft.driver.bootstrap:open_member",
                "bounds = store.bounds()",
                "bounds = store.bounds()\n"
                "    bad = store.damaged(bounds.applied + 1, bounds.last)\n"
                "    if bad:\n"
                "        before = lambda pairs: tuple(pair for pair in pairs if pair[0] < min(bad))\n"
                "        runs, members = before(hard.runs), before(hard.configurations)\n"
                "        hard = replace(hard, runs=runs, configurations=members, versions=before(hard.versions))\n"
                "        store.commit(WriteBatch(truncate_from=min(bad),"
                " hard_state=encode_hard_state(hard, incarnation)))\n"
                "        bounds = store.bounds()",
            ),
        ),
        (("apply_us", 100_000),),  # start-up reads only the entries after the durable state
        "disk.rot",
    ),
    Bug(
        "18m",
        "stale entry left by a misdirected write accepted as current",
        "this project's own core, November 2026",
        (
            edit(
                "raft.repair:verify_terms",
                "if entry.index >= s.log.first and s.log.term_at(entry.index) != entry.term:",
                "if False:",
            ),
        ),
        (("window_bytes", 400), ("apply_us", 100_000), ("disk_us", 200), ("think_us", 10_000)),
        "disk.misdirected partition.isolate",
    ),
    Bug(
        "19",
        "an RPC without a deadline wedges replication",
        "TigerBeetle's list, braft",
        (
            edit(
                "raft.replication.progress:Progress.timed_out",
                "return self.is_waiting() and now - self.waiting_since >= timeout",
                "return False",
            ),
            edit("raft.leader:handle_heartbeat_reply", "if p.inflight:", "if False:"),
            edit("raft.leader:handle_heartbeat_reply", 'elif p.state == "probe" and p.probed and', "elif False and"),
        ),
    ),
    Bug(
        "20",
        "keys of applied commands missing from the snapshot",
        "RedisRaft, Hazelcast",
        (
            Edit(
                "tests.simulators.raft.process:SimulatedProcess.reset",
                "self.registers = self._load()",
                "self.registers = self._load()\n    self.registers.read_rows(self.image.scan(REGISTERS), [])",
            ),
        ),
    ),
)
