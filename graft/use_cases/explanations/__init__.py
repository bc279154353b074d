"""Explanations and diffs of runs and plans, computed as data for any front end."""
