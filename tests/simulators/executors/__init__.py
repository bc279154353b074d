"""Runs the production job tracker against a simulated engine and job store. See docs/internals/job-tracking.md."""
