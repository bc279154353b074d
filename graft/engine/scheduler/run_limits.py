"""The limit on the attempts of one run (`Run.max_parallel`), as a pool that its steps claim implicitly.

The pool has no record. Its name contains the limit, so nothing has to be declared or removed with the run.
"""

from __future__ import annotations

from typing import Final

from graft.engine.graph import QueueLine
from graft.engine.records import Pool, Run

_PREFIX: Final = "-j "  # No declared pool has a space in its name.


def with_run_claim(line: QueueLine, run: Run) -> QueueLine:
    """Add the claim that each step of a run with a limit makes."""
    return line._replace(uses=(*line.uses, (f"{_PREFIX}{run.max_parallel} of run #{run.no}", 1)))


def run_pool(name: str) -> Pool | None:
    """Return a transient record for the pool of a run's limit, or None if `name` is that of another pool."""
    if not name.startswith(_PREFIX):
        return None
    return Pool(name=name, limit=int(name.split()[1]))
