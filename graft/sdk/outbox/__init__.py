"""The transactional outbox: starts that commit with the caller's database transaction.

`writing` inserts a start as a row of `table`. `graft.apps.relay` passes committed rows to Graft, and then deletes them.
A crash in between repeats the start, which Graft recognizes by its token (`graft.engine.registries.start_tokens`).
"""
