"""The recording of requests in the replicated audit chains."""
