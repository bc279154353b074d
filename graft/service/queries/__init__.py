"""Read-only views of the replicated state: runs, history, search, the inbox and resources."""
