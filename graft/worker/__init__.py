"""Execution of attempts: a `Worker` receives `Assignment`s and reports `Outcome`s."""
