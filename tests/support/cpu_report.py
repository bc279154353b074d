"""The pytest plug-in of `--cpu-report`, which prints the CPU time by directory and of the most expensive tests.

A test is charged for its worker, and for the children and forks that exit while it runs. A process that was neither
forked nor waited for, such as the child of a killed parent, is not counted.
"""

import os
from collections import Counter
from pathlib import PurePath

import pytest

from tests.support.forking import forked_cpu_seconds

EXPENSIVE_TESTS = 10
EXPENSIVE_SECONDS = 2


def used_seconds():
    return sum(os.times()[:4]) + forked_cpu_seconds()


class CpuReport:
    def __init__(self):
        self._seconds = Counter()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_setup(self):
        self._used_before = used_seconds()
        return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call):
        report = yield
        if call.when == "teardown":
            report.cpu_seconds = used_seconds() - self._used_before  # xdist forwards the attributes of a report.
        return report

    def pytest_runtest_logreport(self, report):
        self._seconds[report.nodeid] += getattr(report, "cpu_seconds", 0.0)

    def pytest_terminal_summary(self, terminalreporter):
        directories = Counter()
        counts = Counter()
        for test, seconds in self._seconds.items():
            directory = "/".join(PurePath(test.partition("::")[0]).parent.parts[:2])
            directories[directory] += seconds
            counts[directory] += 1
        expensive = [seconds for seconds in self._seconds.values() if seconds > EXPENSIVE_SECONDS]

        write = terminalreporter.write_line
        terminalreporter.section("CPU time by directory")
        for directory, seconds in directories.most_common():
            write(f"{seconds:8.1f} s {counts[directory]:6} tests  {directory}")
        write(f"{counts.total()} tests took {directories.total():.1f} s of CPU time, without start-up and collection.")
        write(f"Those over {EXPENSIVE_SECONDS} s each ({len(expensive)}) took {sum(expensive):.1f} s.")
        terminalreporter.section("the most expensive tests")
        for test, seconds in self._seconds.most_common(EXPENSIVE_TESTS):
            write(f"{seconds:8.1f} s  {test}")
