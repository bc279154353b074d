"""`enqueue_many`, which starts a run for each of many calls.

A batch is only the caller's notion. Each call is an ordinary start with its own outcome, so no limit on a request or a
log entry limits a batch, and members need to know nothing about it. It is fast because the starts do not wait for each
other, and members put those that arrive together into one entry.

`calls` checks the whole batch before anything is sent. `starting` then passes it to the service, the outbox, a
recording test or a simulation, and `outcomes` reports what has become of each call.
"""
