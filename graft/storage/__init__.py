"""The on-disk store (a segmented log and LMDB state), its data directory, and in-memory fakes."""
