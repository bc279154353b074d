"""Golden tests for `scenarios/*.txt`.

To update the expected output, run `python -m tests.raft.scenario --rewrite` and review the diff.
"""

from __future__ import annotations

import pytest

from tests.raft.scenario import DIRECTORY, run_scenario, scenarios

CASES = [
    pytest.param(lines, id=f"{path.stem}: {title}")
    for path in sorted(DIRECTORY.glob("*.txt"))
    for title, lines in scenarios(path.read_text()).items()
]


@pytest.mark.parametrize("lines", CASES)
def test_scenario(lines: list[str]) -> None:
    expected = "\n".join(lines).rstrip()
    assert "\n".join(run_scenario(lines)).rstrip() == expected


def test_scenarios_are_discovered() -> None:
    assert len(CASES) >= 60
