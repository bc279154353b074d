"""Retries, upgrades and resolutions of one run."""
