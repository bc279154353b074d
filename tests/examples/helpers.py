"""Helpers for the examples that run in separate processes."""

import json
import subprocess
import sys
from collections import Counter

from tests.support.forking import forked

TIMEOUT_SECONDS = 600  # each wait spans several processes that import those libraries


def python(directory, *arguments):
    done = subprocess.run(
        forked([sys.executable, *arguments]), cwd=directory, capture_output=True, text=True, timeout=TIMEOUT_SECONDS
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def lost_attempts(output):
    """Count the repeated starts of each step in the output of `graft events --json`.

    `graft dev` has a fixed lease, so on a busy machine even a member that was not killed can lose its attempts.
    """
    events = map(json.loads, output.splitlines())
    starts = Counter(event["path"] for event in events if event["path"] and event["what"] == "running")
    return starts - Counter(starts.keys())
