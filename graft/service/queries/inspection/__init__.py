"""The queries of `graft.api.inspection`. Long scans pause at checkpoints, so that they cannot stall a member."""
