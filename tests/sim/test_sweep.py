"""The sweep and trace comparison tools detect what they are meant to."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from graft.sim.tiers import CORE, FULL
from tests.sim.sweep import Share, example_flows, shares
from tests.sim.traces import ME, Player, compare

ROOT = Path(__file__).resolve().parents[2]
SETS = """
import sys
from tests.simulators.raft.bugbank import planted
from tests.simulators.raft.bugbank.mutation import edit, synthetic
from tests.sim.traces import main

first = "next(iter({member for _, member in loads}), None)"
sets = edit("engine.scheduler.placement:pick", "home if (least, home) in loads else first", first)
with planted(synthetic("sets", "the order of a set decides who runs a step", sets)):
    sys.exit(main())
"""
GUESTS = """
def invite() -> list[str]:
    return list({"ada", "bob", "eve", "joe", "kim"})
"""


def test_every_example_gets_seeds_in_both_tiers_and_with_both_sizes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(ROOT)
    assert len(example_flows()) > 10
    planned = list(shares(["examples/hello", "examples/sim-gallery/no-answer.fixed.toml"], 1000, 200, 10))
    assert [(share.tier, share.members, share.seeds) for share in planned] == [
        (CORE, 3, range(1000, 1100)),
        (CORE, 5, range(1100, 1200)),
        (FULL, 3, range(1000, 1005)),
        (FULL, 5, range(1005, 1010)),
        (CORE, 3, range(1000, 1010)),
        (CORE, 5, range(1010, 1020)),
        (FULL, 5, range(1000, 1001)),
    ]


def test_finding_includes_a_replay_command() -> None:
    _, finding = Share(str(ROOT / "examples/sim-gallery/double-charge.toml"), CORE, 5, range(20)).play()
    assert finding.startswith("`charge` took effect twice")
    assert finding.splitlines()[-1].startswith("graft sim ")
    assert finding.endswith(" --tier core --members 5")


@pytest.fixture
def players(monkeypatch: pytest.MonkeyPatch) -> list[Player]:
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(filter(None, [str(ROOT), *sys.path])))
    return [Player((sys.executable, *ME), seed) for seed in "12"]


@pytest.mark.release
def test_set_order_dependence_in_a_step_is_detected(players: list[Player], tmp_path: Path) -> None:
    (tmp_path / "party.py").write_text(GUESTS)
    (tmp_path / "flow.toml").write_text("[nodes.a]\npython = 'party:invite'\n[sim.mock.a]\nreal = true")
    report = compare(players, [str(tmp_path / "flow.toml"), "--core", "2", "--full", "3"])
    assert report.startswith(f"{tmp_path}/flow.toml, full, seed ")
    one, _, other = report.partition(" != ")
    assert '"ada"' in one
    assert '"ada"' in other


@pytest.mark.release
def test_set_order_dependence_in_graft_is_detected(players: list[Player]) -> None:
    words = (str(ROOT / "examples/hello"), "--core", "3", "--full", "0")
    assert compare(players, words) == ""
    report = compare([Player((sys.executable, "-c", SETS), player.hash_seed) for player in players], words)
    assert "starts `" in report
