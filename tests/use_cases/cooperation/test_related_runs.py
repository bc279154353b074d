"""The search for descendants, which has only the starter of each run to go by."""

from graft.api.runs import RunSummary
from graft.errors import UnknownRun
from graft.use_cases.cooperation.related_runs import RelatedRuns


class Reader:
    """Runs as (id, starter, is_live), in the order of their starts."""

    def __init__(self, *runs):
        self.runs = {
            run_id: RunSummary(run_id, "f", "running" if is_live else "succeeded", 1, at, None, "", "", starter=starter)
            for at, (run_id, starter, is_live) in enumerate(runs)
        }

    async def find(self, query, limit=None):
        for run in reversed(self.runs.values()):
            if run.status == "running":
                yield run

    async def summary(self, run_id):
        if run_id not in self.runs:
            raise UnknownRun(run_id)
        return self.runs[run_id]

    async def descendants(self, run_id):
        return [run.run_id for run in await RelatedRuns(self).descendants([run_id])]


async def test_descendants_are_found_through_finished_generations():
    runs = [("a", "", False), ("x", "", True), ("b", "a", False), ("c", "b", True), ("y", "x", True), ("d", "c", True)]
    assert await Reader(*runs).descendants("a") == ["c", "d"]
    assert await Reader(*runs).descendants("c") == ["d"]


async def test_a_removed_run_still_has_descendants():
    assert await Reader(("b", "a", False), ("c", "b", True), ("y", "x", True)).descendants("a") == ["c"]


async def test_a_later_run_with_the_id_of_a_starter_has_none_of_its_descendants():
    assert await Reader(("b", "a", True), ("a", "", True), ("c", "a", True)).descendants("a") == ["c"]
