"""Follows jobs from submission to clean-up: `core` decides, and `driver` makes the requests."""
