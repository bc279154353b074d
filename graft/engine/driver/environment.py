"""A member's external dependencies and its capacity."""

from __future__ import annotations

import math
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

from attrs import Factory, frozen

from graft import raft
from graft.engine.records import MOCK_EXECUTOR
from graft.interfaces import BlobStore, Clock, Entropy, Snapshots, Store
from graft.observability.instruments import Registry
from graft.plan.quantities import CPU, MEMORY, ONE_CPU
from graft.platform.system import memory_bytes, processors
from graft.raft.driver.bootstrap import Founding
from graft.worker.processes.process_table import process_tag

if TYPE_CHECKING:
    from graft.transport.rpc_endpoint import RpcTransport

MAX_RESULT_BYTES: Final = 0  # the default of `engine.max_result_size`: not set (see `ResultLimits`)


@frozen
class Capacity:
    """The capacity, labels and address that a member registers.

    `slots` limits concurrent attempts by node kind. For `resources`, see `graft.plan.quantities`.
    """

    slots: tuple[tuple[str, int], ...]
    address: str = ""
    labels: Mapping[str, str] = Factory(dict)
    node_types: tuple[str, ...] = ()
    zone: str = ""
    version: int = 1
    resources: Mapping[str, int] = Factory(dict)
    executors: tuple[str, ...] = (MOCK_EXECUTOR,)  # see `Member.executors`; real ones need `Host.job_runner`
    region: str = ""
    hourly_cost: int = 0  # in millionths
    leader_region: str = ""  # see `RegisterMember`


def machine_capacity(cpu: float = 0, memory: int = 0) -> dict[str, int]:
    """Return the CPU and memory available to steps. A value of 0 means the whole machine."""
    return {CPU: math.floor((cpu or processors()) * ONE_CPU), MEMORY: memory or memory_bytes()}


@frozen(eq=False)
class MemberEnvironment:
    """The dependencies injected into a member.

    `founding` identifies the member and initializes an empty store. `config` holds the Raft settings except for the
    ids. Without a `transport` the member is standalone. Snapshots, step logs and artifacts are disabled if their field
    is None. Runs use `flow_clock`, which differs from `clock` only in simulations that skip idle time.
    """

    founding: Founding
    store: Store
    clock: Clock
    entropy: Entropy
    snapshots: Snapshots | None = None
    transport: RpcTransport | None = None
    config: raft.Config | None = None
    log_directory: Path | None = None
    blobs: BlobStore | None = None
    instruments: Registry = Factory(Registry)
    flow_clock: Clock = Factory(lambda self: self.clock, takes_self=True)
    process_tag: str = Factory(process_tag)  # identifies step processes; empty in a simulation

    @property
    def member(self) -> str:
        return self.founding.member


@frozen
class AttachedWorker:
    """A worker of an app that is connected to this member. `hostname` and `pid` are as the worker reports them."""

    namespace: str
    app: str
    release: str
    hostname: str
    pid: int
    identity: str  # the name in its certificate, or its user on a local socket
    since: int  # wall ms
    running: int  # attempts, including flow functions
    capacity: int  # its `max_steps`
    is_leaving: bool
    abandoned_threads: int = 0
    queues: tuple[str, ...] = ()  # sorted; empty if it serves all
