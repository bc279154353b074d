"""The full tier of `graft sim`, which runs the production member and worker on a deterministic Trio.

Only time, randomness, the network, disks, threads and step bodies are simulated. The entry point is `tier`.
"""
