"""Deterministic simulation testing: a seed produces the same trace on every machine.

The modules at this level are shared: virtual time, randomness, the network, disks, faults, traces and shrinking. Two
simulators run production code on them:

* `flow`: a user's flow on the sans-IO cores (`graft sim`).
* `full`: a user's flow on complete members under Trio (`graft sim --tier full`).
"""
