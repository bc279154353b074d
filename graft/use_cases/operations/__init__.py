"""Everyday operations on runs, artifacts and schedules that take several calls to the service."""
