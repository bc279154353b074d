"""The Raft safety checks that `graft.sim.full.raft_monitor` applies to simulated members."""
