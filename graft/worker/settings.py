"""Settings of a worker, and of the worker hosts of `graft serve`."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from attrs import evolve, field, frozen, validators

from graft.namespaces import DEFAULT_NAMESPACE

LOCAL = "local"  # among the executors of a namespace: the member itself


@frozen
class WorkerSettings:
    log_dir: Path | None = None  # None discards logs
    file_dir: Path | None = None  # the blob store; with None, files are hashed but not stored
    stop_grace_ms: int = 5000  # between SIGTERM and SIGKILL
    threads: int = 64  # concurrent synchronous functions in threads
    isolated_limit: int = field(factory=lambda: os.cpu_count() or 1)  # concurrent functions in processes
    process_limit: int = 512  # concurrent commands
    stop_seconds: float = 10.0  # shutdown timeout, on top of the grace period
    capture_print: bool = True  # send the output of Python steps to their logs
    is_isolated: bool = False  # this worker runs in the process for `executor = "process"`
    serves_one_run: bool = False  # or the runs of one read-only directory, so it may enter the directory of a bundle
    lock_dir: Path | None = None  # for output locks that other machines must see
    is_job: bool = False  # it runs the jobs of an external executor, and is killed once a step has been stopped
    secrets: Mapping[str, str] = field(factory=dict, repr=False)  # declared secrets that were resolved elsewhere
    is_read_only: bool = False  # its host must not be able to override the permissions of a code directory

    @property
    def is_shared_host(self) -> bool:
        """True if this process runs the steps of flows with `hosts = "shared"` side by side."""
        return self.is_read_only and not (self.is_isolated or self.is_job)


@frozen
class NamespacePolicy:
    """The user, environment and allowed executors of a namespace."""

    user: str = ""
    environment: Mapping[str, str] = field(factory=dict, repr=False)
    executors: tuple[str, ...] = ()  # empty allows all
    lacks_user: bool = False  # see `HostSettings.lacks_user`

    @property
    def runs_locally(self) -> bool:
        return not self.lacks_user and (not self.executors or LOCAL in self.executors)


@frozen
class HostSettings:
    """Settings of worker hosts. `worker` applies to the `Worker` in each host, so its limits are per host."""

    worker: WorkerSettings = field(factory=WorkerSettings)
    hosts: int = field(default=2, validator=validators.ge(1))
    attempts_per_host: int = field(default=1024, validator=validators.ge(1))  # in flight; others wait in the member
    user: str | None = None  # name or UID; see `graft.platform.privileges`
    group: str | None = None  # name or GID; defaults to the user's group
    environment: Mapping[str, str] = field(factory=dict)  # extra variables for hosts and their steps
    pass_environment: tuple[str, ...] = ()  # variables inherited from the member; `*` is a wildcard
    builds_environments: bool = False  # install the Python dependencies that flows declare
    hang_seconds: float = 0.5  # a host that is unresponsive for this long gets no new attempts
    lease_grace_ms: int = 500  # between lease expiry and SIGKILL
    namespaces: Mapping[str, NamespacePolicy] = field(factory=dict)
    oom_score_increase: int = 0  # added to the `oom_score_adj` that hosts inherit, and pass on to their commands
    # Callers are authenticated, but steps could use the member's keys and store. So only `default` may run them here.
    lacks_user: bool = False
    masked_environment: Mapping[str, str] = field(factory=dict)  # replaces inherited variables outside `default`

    @property
    def is_confined(self) -> bool:
        """True if the steps of some namespace have their own user, or may not use every executor."""
        has_policy = any(own.user or own.executors for own in self.namespaces.values())
        return bool(self.user or self.group or self.lacks_user or has_policy)

    def policy(self, namespace: str) -> NamespacePolicy:
        policy = self.namespaces.get(namespace) or NamespacePolicy()
        if self.lacks_user and namespace != DEFAULT_NAMESPACE and policy.runs_locally:
            return evolve(policy, lacks_user=True)
        return policy

    def for_namespace(self, namespace: str) -> HostSettings:
        """Return the settings for a namespace's hosts. The passed variables are secrets of the default namespace."""
        policy = self.policy(namespace)
        masked = {} if namespace == DEFAULT_NAMESPACE else self.masked_environment
        return evolve(
            self,
            user=policy.user or self.user,
            environment={**masked, **self.environment, **policy.environment},
            pass_environment=self.pass_environment if namespace == DEFAULT_NAMESPACE else (),
        )
