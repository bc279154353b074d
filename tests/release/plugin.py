"""A pytest plug-in that leaves out the files that a stage's log has as passed, and logs the others as they finish.

The file is the unit, since the blocks of a page and the users of a module's fixture depend on their order. With `-n`,
each worker logs the files that it runs, which `--dist=loadfile` keeps whole.
"""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

import pytest

from tests.release.progress import Log, Result

SWEEP_REPORT = re.compile(r"^(?:.*: )?ran (?:seeds|examples) \d.*", re.MULTILINE)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--release-log", type=Path, help="the log of a stage of `nox -s release`")
    parser.addoption("--release-tree", help="the id of the working tree, for the log")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(Recorder(Log(config.option.release_log), config.option.release_tree))


class Recorder:
    """The hooks of one process. xdist's controller collects and runs no tests, so it logs only a worker's crash."""

    def __init__(self, log: Log, tree_id: str) -> None:
        self._log = log
        self._tree_id = tree_id
        # Every xdist worker reads the same files here, since none runs a test before all have collected.
        self._done = {path for path, result in log.read().items() if result.verdict == "passed"}
        self._results: dict[str, Result] = {}
        self._remaining = Counter[str]()

    def pytest_ignore_collect(self, collection_path: Path, config: pytest.Config) -> bool | None:
        return collection_path.relative_to(config.rootpath).as_posix() in self._done or None

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(self, collector: pytest.Collector):
        report = yield
        if isinstance(collector, pytest.File) or not report.passed:
            path = _file_of(collector.nodeid)
            _note_outcome(self._results.setdefault(path, Result(path, self._tree_id)), report)
            if report.failed:
                self._log.append(self._results[path])
        return report

    @pytest.hookimpl(wrapper=True)
    def pytest_runtestloop(self, session: pytest.Session):
        """Log the files without selected tests. Unlike `pytest_collection_finish`, this needs a whole collection."""
        self._remaining.update(_file_of(item.nodeid) for item in session.items)
        for path, result in self._results.items():
            if not self._remaining[path]:
                self._log.append(result)
        return (yield)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item):
        report = yield
        path = _file_of(item.nodeid)
        result = self._results[path]
        result.seconds += report.duration
        _note_outcome(result, report)
        if report.when == "teardown":
            result.notes += [f"{item.name}: {line}" for line in SWEEP_REPORT.findall(report.capstdout)]
            result.tests += 1
            self._remaining[path] -= 1
            if not self._remaining[path]:
                self._log.append(result)
        return report

    @pytest.hookimpl(optionalhook=True)
    def pytest_handlecrashitem(self, crashitem: str) -> None:
        self._log.append(Result(_file_of(crashitem), self._tree_id, "failed"))


def _note_outcome(result: Result, report: pytest.TestReport | pytest.CollectReport) -> None:
    if report.failed:
        result.verdict = "failed"
    elif report.skipped and not hasattr(report, "wasxfail"):
        # No digest shows that a missing server or library has been installed, so every run tries the file again.
        if result.verdict == "passed":
            result.verdict = "skipped"
        note = f"skipped: {report.longrepr[2].removeprefix('Skipped: ')}"
        if note not in result.notes:
            result.notes.append(note)


def _file_of(node_id: str) -> str:
    return node_id.partition("::")[0]
