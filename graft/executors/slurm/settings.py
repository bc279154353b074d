"""Settings of the Slurm executor."""

# ruff: noqa: RUF009  (`setting` returns an attrs field)

from __future__ import annotations

from typing import Final

from attrs import frozen

from graft.config.fields import Seconds, above, at_least, every, matches, setting

ONE_CLUSTER: Final = matches(r"(?!all$)[^\s,\0]*", "the name of one cluster")  # job ids are unique only within one
_NO_CLUSTER_OPTION: Final = matches(
    r"(?s)(?!--clusters?(?![\w-])|-[HhIkOQsuvVW]*M).*",  # `-M` may follow other flags
    "an option other than `--clusters` or `-M`; set `cluster` instead, which also applies to `squeue` and `scancel`",
)


@frozen
class Settings:
    directory: str = setting("~/.graft-jobs", "A directory that has the same path here and on the compute nodes.")
    cluster: str = setting(
        "",
        "The cluster, at a site that has several.",
        check=ONE_CLUSTER,
        shown_default="`$SLURM_CLUSTERS`, or the local one",
        kw_only=True,
    )
    partition: str = setting("", "The default partition.")
    account: str = setting("", "The default account.")
    time: Seconds = setting(
        0.0, "The default time limit, rounded up to minutes; 0 uses the partition's.", check=at_least(0, "s")
    )
    setup: tuple[str, ...] = setting((), "Commands that a login shell runs before each job, such as `module load`.")
    sbatch_options: tuple[str, ...] = setting(
        (), "Further arguments for `sbatch`, such as `--qos=high`.", check=every(_NO_CLUSTER_OPTION)
    )
    poll_interval: Seconds = setting(2.0, "The minimum time between status requests.", check=above(0, "s"))
    command_timeout: Seconds = setting(
        60.0, "The time after which an unresponsive Slurm command is retried.", check=above(0, "s")
    )
