"""The runtime of async flows: a flow's function runs as ordinary Python, and each step that it awaits is durable.

The coroutine is a deterministic function of its journal (`graft.plan.calls`). It advances only when an event is
delivered, and then runs until every branch is blocked. So any process can rebuild it by replaying the journal, and it
can be dropped at any time. Nothing here knows about workers, so the simulator runs the same code.

The path of `await charge(card)` through this package:

1. `calls.call_task` describes the step as a `specs.StepSpec`, and `steps.create_step` encodes its arguments.
2. Awaiting the `steps.Step` passes a `pending.StepCall` to `step_loop.StepLoop.start_call`, and blocks the branch.
3. When the loop is idle, `reports.suspend` compiles the call (`templates`) and puts it in an `Activation`.
4. The engine records the call and runs its step (`graft.engine.calls`).
5. A later `execution.Execution.activate` reads the `call` entry, which `call_table.CallTable.match` pairs with the
   pending call. It then reads the `finish` entry, which `events.EventDecoder` turns into a result or an exception.
6. `StepLoop.finish_call` wakes the branch, and the `await` returns.

docs/internals/async-flows.md lists the other modules.
"""
