"""The runtime of async flows: a flow's function runs as ordinary Python, and each step that it awaits is durable.

The coroutine is a deterministic function of its journal (`graft.plan.calls`). It advances only when an event is
delivered, and then runs until every branch is blocked. So any process can rebuild it by replaying the journal, and it
can be dropped at any time. Nothing here knows about workers, so the simulator runs the same code.

docs/internals/async-flows.md lists the modules, and follows an `await` through them. Start with `execution`.
"""
