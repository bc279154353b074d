"""A pytest plugin that collects each case in `*.flowtest.toml` as a test. Disable it with `-p no:graft`.

It also shows the notices of simulations with real tasks in the terminal summary.

pytest loads it wherever Graft is installed, so it imports the rest of Graft only when it finds such a file.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import pytest

from graft.testing.notices import collect_notices

if TYPE_CHECKING:
    from graft.sim.flow.cases import CaseResult

SUFFIX: Final = ".flowtest.toml"  # duplicated from `graft test`, which is slow to import


# Older versions reject the `file_path` argument, which would break projects that have no flow tests.
if hasattr(pytest, "version_tuple"):  # new in pytest 7

    def pytest_collect_file(file_path: Path, parent: pytest.Collector) -> pytest.Collector | None:
        return FlowTestFile.from_parent(parent, path=file_path) if file_path.name.endswith(SUFFIX) else None


def pytest_configure(config: pytest.Config) -> None:
    stack = ExitStack()
    config.add_cleanup(stack.close)
    config.pluginmanager.register(NoticeSummary(stack.enter_context(collect_notices())))


class NoticeSummary:
    """The summary of the notices. They travel on reports, which pytest-xdist forwards."""

    def __init__(self, pending: list[str]) -> None:
        self._pending = pending
        self._received: list[str] = []

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, Any]:
        outcome = yield
        if self._pending:
            outcome.get_result().graft_notices = self._pending.copy()
            self._pending.clear()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._received += getattr(report, "graft_notices", ())

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        if notices := dict.fromkeys([*self._received, *self._pending]):
            terminalreporter.section("graft: limits of the simulations", yellow=True)
            for notice in notices:
                terminalreporter.line(notice)


class FlowTestFile(pytest.File):
    def collect(self) -> Iterator[pytest.Item]:
        from graft.errors import GraftError
        from graft.platform.windows import importing_posix_code

        with importing_posix_code():
            from graft.use_cases.simulation.flow_tests import read_cases, run_flow_case

        try:
            cases = read_cases(self.path, allow_outside=True)
        except GraftError as error:
            raise self.CollectError(str(error)) from error
        for case in cases:
            yield FlowTestItem.from_parent(self, name=case.name, play=partial(run_flow_case, case))


class FlowTestItem(pytest.Item):
    """A test case that reports failures in the same way as `graft test`."""

    def __init__(self, play: Callable[[], CaseResult], **kwargs: Any) -> None:
        super().__init__(**kwargs)
        self._simulate = play

    def runtest(self) -> None:
        result = self._simulate()
        if result.problems:
            pytest.fail("\n".join([*result.problems, "", *(line.text for line in result.run.story)]), pytrace=False)

    def reportinfo(self) -> tuple[Path, None, str]:
        return self.path, None, self.name
