"""Explanations, diffs and previews of runs and plans, computed as data for any front end."""
