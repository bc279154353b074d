"""The keys that choose where a function or command runs."""

from __future__ import annotations

from graft.plan.placement import LOCAL_EXECUTORS
from graft_dsl.grammar.modifiers import Modifier
from graft_dsl.grammar.shapes import Duration, Fields, KeySpec, OneOf, Text

ADDRESS_HINT = "flows hold no addresses: define `[executors.NAME]` in graft.toml, and use that name"

EXECUTOR = Modifier(
    "executor",
    OneOf(LOCAL_EXECUTORS, "thread", or_executor=True),
    "opt-in",
    "per attempt",
    "where the step runs",
    'executor = "process"',
    "every",
    is_inner=True,
    instead="set it on `python`, `run` or `exec` nodes, or in `[defaults]`",
)
EXECUTOR_OPTIONS = Modifier(
    "executor_options",
    Fields(
        {
            "image": KeySpec(Text("an image name", plain=True), "Kubernetes: the container image"),
            "partition": KeySpec(Text("a partition name", plain=True), "Slurm: the partition"),
            "account": KeySpec(Text("an account name", plain=True), "Slurm: the account to charge"),
            "time": KeySpec(Duration(positive=True), "Slurm: the time limit of the job"),
        },
        example='{ partition = "gpu", time = "2h" }',
        elsewhere={name: f"request it with `resources = {{ {name} = … }}`" for name in ("cpu", "memory", "gpu")},
    ),
    "opt-in",
    "per attempt",
    "options for the step's job; an executor ignores those of other engines",
    'executor_options = { partition = "gpu", time = "2h" }',
    "every",
    is_inner=True,
    instead=EXECUTOR.instead,
)
