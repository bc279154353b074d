"""A run's journal of changed files, and what becomes of it once the run has succeeded.

`graft.dispatch.carried_files` writes and applies the entries of `journal`. `final` tells which of their files outlast
the run, `release` frees the others, `downloads` serves the final ones, and `reuse` gives them to a retry or a new run.
"""
