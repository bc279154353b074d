"""Running flows from Python: `graft.run` and its relatives.

An engine patches asyncio, redirects the standard streams and handles signals, so it cannot share a process with the
user's program (the *host*). It runs in a child process instead, which acts like a long-lived `graft run`: it owns the
data directory, or connects to its owner or to a cluster. See docs/internals/library.md.

======  =====================================================================================
host    `functions`, `handles`, `calls`, `processes`, `waiters`, `loading`, `results`, `in_steps`
both    `messages`
child   `engine`, `session`; `compiler` runs in a separate, short-lived process
======  =====================================================================================
"""
