"""Disposable PostgreSQL and Redis servers for real tasks, and the proxy that observes what tasks send to them."""
