"""Settings of the Slurm executor."""

# ruff: noqa: RUF009  (`setting` returns an attrs field)

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import zip_longest
from typing import Final

from attrs import frozen

from graft.config.fields import Seconds, above, at_least, matches, setting

ONE_CLUSTER: Final = matches(r"(?!all$)[^\s,\0]*", "the name of one cluster")  # job ids are unique only within one
_CLUSTER_OPTION: Final = re.compile(r"(?s)(?:--clusters?(?![\w-])=?|-[HhIkOQsuvVW]*M)(.*)")  # `-M` may follow flags


def cluster_in(options: Sequence[str]) -> str | None:
    """Return the value of the last `--clusters` or `-M` among the options of `sbatch`, or None if there is none."""
    cluster = None
    for option, following in zip_longest(options, options[1:], fillvalue=""):
        if match := _CLUSTER_OPTION.fullmatch(option):
            cluster = match[1] or following
    return cluster


def _check_cluster_option(options: Sequence[str]) -> str | None:
    cluster = cluster_in(options)
    if cluster is not None and (not cluster or ONE_CLUSTER(cluster)):
        return "the name of one cluster after `--clusters` or `-M`"
    return None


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
        (), "Further arguments for `sbatch`, such as `--qos=high`.", check=_check_cluster_option
    )
    poll_interval: Seconds = setting(2.0, "The minimum time between status requests.", check=above(0, "s"))
    command_timeout: Seconds = setting(
        60.0, "The time after which an unresponsive Slurm command is retried.", check=above(0, "s")
    )
