"""Runs of one flow that take turns: the files that they overwrite, and the runs that they start."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.forking import forked
from tests.support.matrices import release_except
from tests.support.terminals import Program
from tests.support.waiting import until_sync

FLOW = """
name = "daily"
params.day.type = "string"
defaults.env.DAY = "${ params.day }"
nodes.write = { run = 'eval "$(cat ../write)"' }
nodes.gap = { needs = ["write"], GAP }
nodes.read = { needs = ["gap"], run = 'eval "$(cat ../read)" >> ../table' }
"""
FAILS = "run = 'test $DAY = 11 || test -e ../fixed'"
SIGNAL = 'wait = "signal"'
APPROVAL = 'wait = "approval"'
LOST = "views, which write writes, was overwritten by run 11"


@pytest.fixture(autouse=True)
def project(plain_environment, monkeypatch):
    Path("project").mkdir()
    monkeypatch.chdir("project")


def run_two_days(graft, gap, write="echo $DAY > views", read="cat views", flow=FLOW):
    """Leave day 10 before its last step, and let day 11 get at least as far. No footprint has their files."""
    Path("flow.toml").write_text(flow.replace("GAP", gap))
    Path("../write").write_text(write)
    Path("../read").write_text(read)
    for day in ("10", "11"):
        graft("run", "flow.toml", "--id", day, "--day", day)
    Path("../fixed").touch()
    Path("../table").write_text("")


def table():
    return Path("../table").read_text().split()


@pytest.mark.parametrize(
    ("repair", "remedy"),
    [
        ("retry 10", "retry 10 --stale rerun"),
        ("upgrade 10 --to flow.toml", "upgrade 10 --to flow.toml --stale rerun"),
        ("run flow.toml --day 10 --from gap", "run flow.toml --day 10 --from write"),
        ("run flow.toml --day 10 --only gap", "run flow.toml --day 10 --up-to read"),
    ],
)
def test_a_repair_stops_if_a_later_run_has_overwritten_a_file_of_a_kept_step(graft, repair, remedy):
    run_two_days(graft, FAILS)
    result = graft(*repair.split())
    error = " ".join(result.err.split())
    assert (result.code, table()) == (2, []), error
    assert LOST in error
    assert "only if no remaining step needs the earlier content" in error
    assert (graft(*remedy.split()).code, table()) == (0, ["10"])


@pytest.mark.parametrize(
    ("write", "read"),
    [
        ("echo $DAY > views-$DAY", "cat views-$DAY"),
        ("echo same > views", "echo $DAY"),
        (
            "echo $DAY >> ledger; mkdir -p logs; echo $DAY | tee run.log logs/last x.db",
            "echo $DAY",
        ),
    ],
    ids=["own files", "same content", "shared by design"],
)
def test_yesterdays_retry_works_if_nothing_was_lost(graft, write, read):
    run_two_days(graft, FAILS, write, read)
    assert (graft("retry", "10").code, table()) == (0, ["10"])


def test_a_file_that_the_user_has_restored_stops_nothing(graft):
    run_two_days(graft, FAILS)
    Path("views").write_text("ten")
    assert (graft("retry", "10").code, table()) == (0, ["ten"])


@pytest.mark.parametrize(("policy", "row"), [("rerun", "10"), ("keep", "11")])
def test_a_run_that_returns_parks_until_the_user_has_chosen(graft, policy, row):
    run_two_days(graft, SIGNAL)
    result = graft("signal", "10", "gap")
    assert (result.code, table()) == (3, [])
    assert "another run has overwritten views, which write left (run 11)" in result.err
    assert LOST in " ".join(graft("retry", "10").err.split())
    if graft("retry", "10", "--stale", policy).code == 3 and policy == "rerun":  # The wait is repeated too.
        graft("signal", "10", "gap")
    assert table() == [row]


def test_a_removed_file_counts_too(graft):
    run_two_days(graft, SIGNAL, "mkdir -p out; rm -f out/*; echo $DAY > out/$DAY", "cat out/*")
    assert "another run has removed out/10" in graft("signal", "10", "gap").err
    assert table() == []


@pytest.mark.parametrize(("wait", "answer"), [(APPROVAL, "approve 10"), (SIGNAL, "signal 10 gap")])
def test_an_answer_can_accept_the_file(graft, monkeypatch, wait, answer):
    run_two_days(graft, wait)
    if wait == APPROVAL:
        assert "the approval was not sent: run 11 has overwritten views" in graft(*answer.split()).err
    monkeypatch.setenv("GRAFT_STALE", "keep")
    assert (graft(*answer.split()).code, table()) == (0, ["11"])


@pytest.mark.parametrize("setting", ["", "take_turns = false\n"])
@pytest.mark.parametrize(("reference", "rows"), [("write.out", ["10"]), ("write.out.path", [])])
def test_a_run_that_passes_its_stored_file_can_be_approved(graft, setting, reference, rows):
    flow = FLOW.replace("""../write)"'""", """../write)"', output = "file", output_path = 'views'""")
    flow = flow.replace(">> ../table'", f""">> ../table', env.FILE = "${{ {reference} }}" """)
    run_two_days(graft, APPROVAL, read='cat "$FILE"', flow=setting + flow)
    graft("approve", "10")
    assert table() == rows


ASYNC_FLOW = """
from pathlib import Path
import graft

@graft.task
def read() -> str:
    return Path("views").read_text()

@graft.flow
async def daily(day: str) -> str:
    await graft.shell("eval 'printf $DAY >' views", env={"DAY": day})
    await graft.signal("gap")
    return await read()
"""


def test_an_async_flow_takes_turns_from_its_first_command_on(graft, write):
    write("flows/flow.py", ASYNC_FLOW)  # Its steps work in the caller's directory.
    for day in ("10", "11"):
        assert graft("run", "../flows/flow.py", "--id", day, "--day", day).code == 3
    assert "another run has overwritten views" in graft("signal", "10", "gap").err
    assert graft("retry", "10").code == 3
    assert '"11"' in graft("retry", "10", "--stale", "keep").out


def test_a_killed_run_frees_its_turn_and_its_resume_notices_the_next_run(graft):
    hold = "run = 'test $DAY = 11 || test -e ../fixed || { touch ../held; sleep 600; }'"
    Path("flow.toml").write_text(FLOW.replace("GAP", hold))
    Path("../write").write_text("echo $DAY > views")
    Path("../read").write_text("cat views")
    run = ("run", "flow.toml", "--id")
    with Program(*run, "10", "--day", "10", cwd=Path.cwd()) as first:
        until_sync(Path("../held").exists)
        with Program(*run, "11", "--day", "11", "--data", "../other", cwd=Path.cwd()) as second:
            second.see("which run 10 uses first")
            os.kill(first.pid, 9)
            assert second.end() == 0
    Path("../fixed").touch()
    assert LOST in " ".join(graft("resume", "10").err.split())
    assert table() == ["11"]


NESTING = """
import subprocess, sys
import graft

ARGUMENTS = [sys.executable, "-m", "graft", "run", "flow.py", "--how", "none"]

@graft.task
def start(how: str) -> None:
    if how == "library":
        graft.run(outer, {"how": "none"})
    elif how == "subprocess":
        subprocess.run(ARGUMENTS, check=True)

@graft.flow
async def outer(how: str) -> None:
    await graft.shell(" ".join(ARGUMENTS) if how == "command" else "true")
    await start(how)
"""


@pytest.mark.unforked
@pytest.mark.parametrize("how", release_except(["subprocess", "command", "library"], in_ci={0}))
def test_a_run_that_a_step_starts_does_not_wait_for_that_step(write, how):
    write("project/flow.py", NESTING)
    with Program("run", "flow.py", "--how", how, cwd=Path.cwd(), fork=False) as program:
        program.see("outer succeeded")
        assert program.end() == 0


def test_a_parallel_backfill_overlaps(graft):
    meet = "mktemp at-XXXX; until test $(ls at-* | wc -l) = 2; do sleep 0.02; done"
    Path("flow.toml").write_text(f'schedules = [{{ cron = "@daily" }}]\nnodes.meet = {{ run = "{meet}" }}')
    days = ("--from", "2024-03-01", "--to", "2024-03-02")
    with Program("backfill", "flow.toml", *days, "--parallel", "2", cwd=Path.cwd()) as program:
        program.see("2 scheduled runs")
        assert program.end() == 0


@pytest.mark.release
def test_a_program_says_for_which_run_it_waits(write):
    write("project/flow.toml", 'nodes.hold.run = "touch ../held; until test -e ../go; do sleep 0.05; done"')
    with Program("run", "flow.toml", "--id", "first", cwd=Path.cwd()) as first:
        until_sync(Path("../held").exists)
        command = forked([sys.executable, "-c", "import graft; graft.run('flow.toml')"])
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as second:
            try:
                assert "which run first uses first" in second.stderr.readline()
            finally:
                Path("../go").touch()
        assert (first.end(), second.returncode) == (0, 0)
