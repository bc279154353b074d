"""Bugs that raise the cluster version too early or never, or lower it again."""

from __future__ import annotations

from typing import Final

from tests.simulators.raft.bugbank.mutation import Bug, edit, synthetic

BUGS: Final[tuple[Bug, ...]] = (
    synthetic(
        "version1",
        "a version takes effect before it is committed",
        edit(
            "raft.membership.versions:adopt",
            "s.hard_dirty = True",
            "s.hard_dirty = True\n    activate(s, int(data))",
        ),
    ),
    synthetic(
        "version2",
        "a truncated version stays in the hard state",
        edit("raft.membership.versions:roll_back", "while s.versions[-1][0] >= index:", "while False:"),
    ),
    synthetic(
        "version3",
        "an unsupported version is proposed",
        edit(
            "raft.membership.versions:rejection_reason",
            'return "" if version <= max(min(supported), s.config.floor_version) else "unsupported"',
            'return ""',
        ),
    ),
    synthetic(
        "version4",
        "followers' supported versions are ignored",
        edit(
            "raft.membership.versions:rejection_reason",
            ", *(s.lead.progress[id].max_version for id in s.view.others)",
            "",
        ),
    ),
    synthetic(
        "version5",
        "a silent follower is assumed to support every version",
        edit(
            "raft.membership.versions:rejection_reason",
            "s.lead.progress[id].max_version for",
            "s.lead.progress[id].max_version or version for",
        ),
    ),
    synthetic(
        "version6",
        "a snapshot carries the latest version in the log",
        edit(
            "raft.replication.snapshots:handle_snapshot_taken",
            "version_index, version = versions.effective_at(s, event.index)",
            "version_index, version = s.versions[-1]",
        ),
    ),
    synthetic(
        "version7",
        "any commit activates the latest version",
        edit(
            "raft.membership.versions:handle_commit",
            "index, version = effective_at(s, s.commit)",
            "index, version = s.versions[-1]",
        ),
    ),
    synthetic(
        "version8",
        "a committed version never takes effect",
        edit("raft.membership.versions:handle_commit", "activate(s, version)", "pass"),
    ),
    synthetic(
        "version9",
        "a snapshot resets the version",
        edit(
            "raft.replication.snapshot_install:switch",
            "versions.replace(s, meta.version_index, meta.version)",
            "versions.replace(s, meta.version_index, 1)",
        ),
    ),
    synthetic(
        "version10",
        "a restart activates an uncommitted version",
        edit(
            "raft.state:RaftState.__init__",
            "next(v for i, v in reversed(self.versions) if i <= recovered.applied)",
            "self.versions[-1][1]",
        ),
    ),
    synthetic(
        "version11",
        "an outdated release keeps running",
        edit("raft.membership.versions:check", "if not oldest <= s.version <= newest:", "if False:"),
        also="version.enable version.downgrade",
        programs="2",
    ),
    synthetic(
        "version12",
        "a request completes before its version takes effect",
        edit(
            "raft.membership.versions:handle_version_request",
            "s.lead.version_request = (event.request, index)",
            "s.lead.version_request = (event.request, 0)",
        ),
    ),
    synthetic(
        "version13",
        "a second version is proposed before the first is committed",
        edit(
            "raft.membership.versions:rejection_reason",
            "s.lead.version_request is not None or s.versions[-1][0] > s.commit",
            "False",
        ),
    ),
    synthetic(
        "version14",
        "a follower's downgrade is ignored",
        edit(
            "raft.leader:handle_heartbeat_reply",
            "p.max_version = m.max_version",
            "p.max_version = max(p.max_version, m.max_version)",
        ),
        edit(
            "raft.leader:handle_append_reply",
            "p.max_version = m.max_version",
            "p.max_version = max(p.max_version, m.max_version)",
        ),
        also="version.enable version.downgrade",
        programs="2",
    ),
)
