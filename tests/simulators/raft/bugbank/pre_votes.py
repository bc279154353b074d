"""Bugs in requesting and granting votes and pre-votes."""

from __future__ import annotations

from typing import Final

from tests.simulators.raft.bugbank.mutation import Bug, edit, synthetic

REQUESTED = "raft.election:handle_request_vote"
UP_TO_DATE = "raft.election:is_up_to_date"
WHOLE_RULE = "return (last_term, last_index) >= (s.log.last_term, s.log.last)"
PRE_VOTE = "        granted = is_up_to_date(s, m.last_term, m.last_index)\n"

BUGS: Final[tuple[Bug, ...]] = (
    synthetic(
        "prevote1", "a pre-vote is granted to a shorter log", edit(REQUESTED, PRE_VOTE, "        granted = True\n")
    ),
    synthetic(
        "prevote2",
        "the election restriction ignores the last term",
        edit(UP_TO_DATE, WHOLE_RULE, "return last_index >= s.log.last"),
    ),
    synthetic(
        "prevote3",
        "the election restriction ignores the log length",
        edit(UP_TO_DATE, WHOLE_RULE, "return last_term >= s.log.last_term"),
    ),
    synthetic(
        "prevote4",
        "a pre-vote is granted for a stale term",
        edit(REQUESTED, "if m.term < s.term + m.pre_vote:", "if m.term < s.term:"),
    ),
    synthetic(
        "prevote5",
        "a pre-vote is granted while a leader is active",
        edit(
            "raft.election:should_ignore",
            "return timing.is_vote_withheld(s) and not request.transfer",
            "return timing.is_vote_withheld(s) and not request.transfer and not request.pre_vote",
        ),
    ),
    synthetic(
        "prevote6",
        "a pre-vote advances the term",
        edit("raft.core:_advances_term", "return not m.pre_vote", "return True"),
    ),
    synthetic(
        "prevote7",
        "a pre-vote resets the election timer",
        edit(REQUESTED, PRE_VOTE, f"        timing.reset_deadline(s)\n{PRE_VOTE}"),
    ),
    synthetic(
        "prevote8",
        "a pre-vote is recorded as a vote",
        edit(REQUESTED, PRE_VOTE, f"{PRE_VOTE}        if granted:\n            grant_vote(s, m.source)\n"),
    ),
    synthetic(
        "prevote9",
        "the promise to a leader lasts half as long",
        edit(
            "raft.timing:is_vote_withheld",
            "return s.now - s.leader_contact < s.config.election_timeout_seconds",
            "return s.now - s.leader_contact < s.config.election_timeout_seconds / 2",
        ),
    ),
    synthetic(
        "prevote10",
        "a candidate overstates its last index",
        edit("raft.election:request_votes", "= s.log.last, s.log.last_term", "= s.log.last + 1, s.log.last_term"),
    ),
    synthetic(
        "prevote11",
        "a pre-vote requests the current term",
        edit("raft.election:start_pre_vote", "request_votes(s, s.term + 1", "request_votes(s, s.term"),
    ),
    synthetic(
        "prevote12",
        "leader contact is not recorded",
        edit("raft.election:record_leader_contact", "s.leader_contact = s.now", "s.leader_contact = s.leader_contact"),
    ),
    synthetic(
        "prevote13",
        "a manual campaign ignores an active leader",
        edit("raft.election:handle_campaign_request", "not timing.is_vote_withheld(s) and", ""),
    ),
)
