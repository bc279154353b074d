"""The Slurm executor, which uses `sbatch`, `squeue` and `scancel`."""

from graft.executors.slurm.executor import check, open_executor
from graft.executors.slurm.settings import Settings

__all__ = ["Settings", "check", "open_executor"]
