"""The simulators that test Graft itself. They share the virtual time, network and disks of `graft.sim`.

* `raft`: the Raft core and replica (`python -m tests.simulators`).
* `engine`: the workflow engine alone (`python -m tests.simulators --engine`).
* `executors`: the tracker of external jobs (`python -m tests.simulators --executors`).

Their tests are in `tests/sim`.
"""
