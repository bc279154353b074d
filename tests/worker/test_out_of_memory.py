"""The choice of a victim when memory runs out, and the error that its step reports."""

from pathlib import Path

import pytest

from graft.config.settings import Settings
from graft.member.server.configuration import host_settings
from graft.platform import LINUX, limits
from graft.worker.hosts.pool import open_hosted_worker
from graft.worker.settings import HostSettings
from tests.support.attempts import Bench, error, value

pytestmark = pytest.mark.skipif(not LINUX, reason="only Linux has these scores and counters")

SCORE = Path("/proc/self/oom_score_adj")
STEPS = """
import os

def score():
    return int(open("/proc/self/oom_score_adj").read())

def die(counter):
    with open(counter, "w") as file:
        print("", "oom_kill 1", sep=os.linesep, file=file)
    os.kill(os.getpid(), 9)
"""


def own_score():
    return int(SCORE.read_text())


@pytest.fixture
def counter(tmp_path, monkeypatch):
    """Return a file that replaces the kernel's counters."""
    path = tmp_path / "vmstat"
    path.write_text("\noom_kill 0\n")
    monkeypatch.setattr(limits, "VMSTAT", path)
    limits._kills_in_period.cache_clear()
    return path


@pytest.mark.parametrize("is_member", [True, False])
@pytest.mark.release
async def test_only_the_steps_of_a_member_are_killed_first(tmp_path, is_member):
    (tmp_path / "steps.py").write_text(STEPS)
    own = own_score()
    settings = host_settings(Settings(), tmp_path) if is_member else HostSettings(hosts=1)
    async with open_hosted_worker(settings, on_demand=True) as worker:
        bench = Bench(worker, tmp_path)
        scores = [
            value(await bench.run(f"cat {SCORE}", output="json")),
            value(await bench.call("steps:score")),
            value(await bench.call("steps:score", isolation="process")),
        ]
    assert scores == [min(own + 500, 1000) if is_member else own] * 3
    assert own_score() == own


@pytest.mark.parametrize(("own", "raised"), [("-997\n", "-497"), ("900\n", "1000")])
def test_a_score_is_raised_from_the_inherited_one(tmp_path, monkeypatch, own, raised):
    monkeypatch.setattr(limits, "OWN_OOM_SCORE", tmp_path / "score")
    limits.OWN_OOM_SCORE.write_text(own)
    limits.raise_oom_score(500)
    assert limits.OWN_OOM_SCORE.read_text() == raised


@pytest.mark.parametrize(
    ("ending", "kills", "type", "title"),
    [
        ("kill -9 $$", 1, "signal.SIGKILL", "the command was killed by SIGKILL, probably for lack of memory"),
        ("exit 137", 1, "exit.137", "the command exited with 137, probably for lack of memory"),
        ("kill -9 $$", 0, "signal.SIGKILL", "the command was killed by SIGKILL"),
        ("exit 1", 1, "exit.1", "the command exited with 1"),
    ],
)
async def test_a_command_blames_memory_only_if_the_kernel_has_killed(bench, counter, ending, kills, type, title):
    record = error(await bench.run(f"printf '\\noom_kill {kills}\\n' > {counter}; {ending}"))
    assert (record.type, record.title) == (type, title)


@pytest.mark.parametrize(
    ("place", "isolation", "type"),
    [("here", "process", "signal.SIGKILL"), ("hosted", "thread", "lost_member")],
    indirect=["place"],
)
async def test_a_killed_function_blames_memory(counter, bench, isolation, type):
    (bench.base / "steps.py").write_text(STEPS)
    record = (await bench.call("steps:die", isolation=isolation, counter=str(counter))).error
    assert record.type == type
    assert "killed by SIGKILL, probably for lack of memory" in record.title
