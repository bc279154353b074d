"""The review of how a run has ended: its cleanup, its compensations, and the messages that it left behind.

These checks need no invariant from the user, and never look at the name of a step. What no correct flow does is a
finding. What a correct flow may do is a tip.
"""
