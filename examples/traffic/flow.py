"""Python equivalent of `flow.toml`. Both compile to the same plan."""

from typing import Annotated

from traffic import Count
from traffic import add as add_up
from traffic import record as make_log

from graft import Param, flow, fn, task

record, count, add = task(make_log), task(Count), task(add_up)


@flow(timeout="10m", sim={"params": {"megabytes": 1}})
def traffic(megabytes: Annotated[int, Param("size of the log", min=1)] = 200):
    """Count what a web server was asked for: one step makes a log of 200 MB, and four others read it."""
    log = record(megabytes)
    counts = count.map(fn.range(4), log=log, as_="part", parts=4, name="count")
    total = add(counts, name="total")
    return {"bytes": log.size, "pages": total}
