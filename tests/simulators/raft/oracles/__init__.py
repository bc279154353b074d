"""Per-process invariant checkers that complement S1 to S16.

An oracle observes a process's events, effects, messages and syncs, maintains an independent model, and compares the
core's state against it. The reference documentation is generated from this table:

S17  `disk`: all persistent state is written; a synced ticket matches the writes requested up to it; the hard state's
     terms, configurations and versions match the stored entries
S18  `acks`: an acknowledgement refers to the entry that it was created for, and is not sent in a later term; a leader
     counts only acknowledged entries and its own synced ones
S19  `voting`: a candidate has synced what it claims; no vote or pre-vote goes to an outdated log or breaks a promise
     to a leader; a pre-vote changes no state
S20  `leadership`: a member neither leads nor campaigns once its removal from the voters is committed
S21  `leadership`: a learner is promoted only after acknowledging the log as of one round earlier
S22  `versions`: the effective version is the committed one, and is proposed only if every member supports it
S23  `leases`: a lease starts with a round promised by a quorum, allows for clock drift, and ends on a configuration
     change or TimeoutNow; no later term has a leader while it is used
S24  `retention`: the log is purged exactly as the policy requires, and held only for followers that may need it
S25  `budgets`: byte, message and request counters match the outstanding work
S26  `leadership`: a leadership transfer completes or times out
"""

from tests.simulators.raft.oracles.dispatch import Oracles

__all__ = ["Oracles"]
