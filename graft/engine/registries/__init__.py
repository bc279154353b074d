"""Replicated state that outlives runs, such as deployments, schedules, triggers, tokens and cached results."""
