"""The Raft safety checks that the Raft simulator shares with `tests.simulators.flows.raft_monitor`."""
