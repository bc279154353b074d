"""The calls with which an async flow starts, messages and waits for other runs (`graft.plan.peers`).

A call passes through the modules in this order:

1. `api` and `handles` check its arguments, and `steps` stores them exactly as the flow has passed them. Only these and
   the *name* of the flow to start identify the call, so a replay survives changes to that flow without compiling it.
2. When the call is recorded, `recording` builds its template. For a start, `started_flows` compiles the flow, and
   `params` converts the params as the library would.
3. `outcomes` turns the step's result or error into what the library would return or raise. For the result of a DAG,
   this needs the compiler on replay too.
"""
