"""User code that runs in the simulator's own process: the functions of async flows, and the tasks of a unit test.

`program` finds the functions, and `attempts` lets the worker's code run on the calling thread. `functions` drives the
coroutines of one simulated run, and `examples` invents what their mocked tasks return and raise. `histories` replays a
coroutine, while `nondeterminism` and `hash_seeds` vary what it must not depend on.

`graft.sim.flow` imports this package only for flows that need it, because it uses asyncio and Trio.
"""
