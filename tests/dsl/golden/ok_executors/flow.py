"""The flow of `flow.toml` in Python: both have the same plan."""

from datetime import timedelta

from graft import flow, shell


@flow(defaults={"executor": "hpc", "executor_options": {"account": "lab", "partition": "short"}})
def placed():
    shell(
        "train",
        "train",
        executor="k8s",
        executor_options={"image": "lab/train:3", "time": timedelta(hours=2)},
        resources={"gpu": 8},
        retry={"on": ["executor.preempted"]},
        undo={"run": "discard", "executor_options": {"time": "5m"}},
    )
    shell("score", "score", retry={"on": ["executor.*"]})
    shell("report", "report", executor="process", undo={"run": "retract"})
