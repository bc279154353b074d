"""The runtime of async flows: a flow's function runs as ordinary Python, and each step that it awaits is durable.

The coroutine is a deterministic function of its journal (`graft.plan.calls`). It advances only when an event is
delivered, and then runs until every branch is blocked. So any process can rebuild it by replaying the journal, and it
can be dropped at any time.

`execution` drives one coroutine, on the event loop in `loop`. `steps` has what it awaits, `scopes` has nurseries and
cancel scopes, and `api` the remaining public functions. `exceptions` stores and rebuilds what tasks raise, and `guards`
refuses what cannot be replayed. Nothing here knows about workers, so the simulator runs the same code.
"""
