"""Runs attempts as jobs on external executors, for `graft run` and `graft serve` alike."""
