"""The sources of trigger events. `graft.engine.registries.triggers` ensures that each event starts at most one run."""
