"""The files that the steps of a run leave in its directories follow the run to the other members of a cluster.

Each member has its own copy of a run's bundle and scratch directory. After an attempt, and before its outcome, the
member stores the changes of its copy as one blob, and appends an entry to the run's journal. Before an attempt, it
applies the entries that it lacks. Fetching files on demand was rejected, because it does not survive their writer.

`graft.service.carried_files` has the entries, `trees` the work on the disk, and `stage` their timing.
`graft.worker.files.missing_files` tells a step about the files that cannot be provided.
"""
