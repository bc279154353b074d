"""Smoke tests of the benchmarks of starts. For measurements, see docs/internals/benchmarks.md."""

import re
import subprocess
import sys

import pytest

from tests.bench.rounds import format_twin
from tests.chaos.fleet import ROOT


def run_benchmark(name, *arguments):
    command = [sys.executable, "-m", f"tests.bench.bench_{name}", *arguments]
    finished = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert finished.returncode == 0, finished.stderr
    return finished.stdout


def test_the_spread_of_a_twin_is_its_largest_difference_in_either_direction():
    assert format_twin({"app": [10, 12, 10], "twin-app": [11, 10, 10]}, "app") == "1.00 (spread 20%)"


@pytest.mark.release
def test_starts_are_compared_with_their_targets():
    output = run_benchmark("starts", "--workloads", "many,first,command", "--jobs", "5", "--rounds", "1")
    for title in ("`enqueue_many`, over a loop", "Both together", "One-step `graft run`"):
        assert re.search(rf"{title}.*\| (\d+\.\d\d \(target .*spread \d+%\)|not measured)", output), output
