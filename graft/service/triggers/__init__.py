"""The sources of trigger events. `graft.engine.triggers` ensures that each event starts at most one run."""
