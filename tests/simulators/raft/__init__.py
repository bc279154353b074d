"""The Raft simulator. `phases` runs one plan and `sweep` runs many: see docs/internals/simulation.md."""
