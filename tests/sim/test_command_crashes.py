"""Real commands are killed at each change that they make to files."""

import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

from graft.platform import file_tracing
from graft.sim.flow.exploration import named_trial
from graft.sim.flow.sweep import FlowSweep
from graft.sim.full import commands
from tests.sim.real_flows import findings, simulator_of, small_working_directory, sweep_tasks  # noqa: F401
from tests.support.terminals import graft_process

pytestmark = pytest.mark.skipif(bool(file_tracing.find_obstacle()), reason="commands cannot be traced here")

GALLERY = Path(__file__).parents[2] / "examples/sim-gallery/commands"
FAULTY = {
    "empty": ("test -f rows || seq 3 > rows", "killed after creating rows", "temporary name"),
    "partial": ("test -s rows || seq 30000 > rows", "killed while writing to rows", "temporary name"),
    "archive": ("test -f a.tgz || tar czf a.tgz input", "a.tgz incomplete", "temporary name"),
    "lock": ("mkdir lock; trap 'rmdir lock' EXIT; touch out", "killed after creating lock", "flock"),
    "skipping_lock": ("mkdir lock || exit 0; touch out; rmdir lock", "without out", "flock"),
    "append": ("echo a >> rows", "2 lines instead of 1", "replace the file"),
    "in_place": ("sed -i s/5/55/ input", "'555' instead of '55'", "new file"),
    "rewrite": ("rows=$(sort input); echo $rows > input", "after truncating input", "new file"),
    "mkdir": ("mkdir out", "after creating out", "mkdir -p"),
    "move": ("test -f input || exit 0; mv input old; cp old out", "after renaming input to old", "an input only"),
    "delete": ("rows=$(cat input); rm input; echo $rows > out", "after deleting input", "an input only"),
}
CORRECT = {
    "mktemp": "test -f rows || { t=$(mktemp -p .); seq 3000 > $t; mv $t rows; }",
    "directory": "t=$(mktemp -d -p .); cp input $t/a; rm -rf out; mv $t out",
    "recreate": "rm -rf out; mkdir out; cp input out",
    "logs": "echo start >> run.log; echo done >> messages 2>&1",
    "sqlite3": "sqlite3 db 'begin; create table if not exists t(n); delete from t; insert into t values (1); commit'",
    "flock": "flock -n lock cp input out",
    "lease": "find . -name lock -mmin +60 -delete; mkdir lock; touch out; rmdir lock",
    "pid": "if test -s pid && kill -0 $(cat pid); then exit 1; fi; echo $$ > pid; touch out; rm pid",
    "archive": "touch -d @$RANDOM$RANDOM a; tar czf a.tgz a; gzip -kf input",
    "pipes": "seq 30000 | tee all | gzip > all.gz; { yes || true; } | head -1",
    "parallel": "for n in 1 2; do { t=$(mktemp -p .); seq $n > $t; mv $t out$n; } & done; wait",
    "sed": "sed -i s/5/6/ input",
}


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")
    (tmp_path / "input").write_text("5\n")


def simulator_for(command, options=""):
    Path("flow.toml").write_text(f"[nodes.a]\nrun = '''{command} '''\n{options}")
    return simulator_of("flow.toml")


def cases(names, *in_ci):
    return [pytest.param(name, marks=() if name in in_ci else pytest.mark.release) for name in names]


@pytest.mark.release
@pytest.mark.parametrize("name", cases(FAULTY, "empty", "lock"))
def test_a_finding_names_the_change_and_the_fix(name):
    command, text, fix = FAULTY[name]
    (failure,) = sweep_tasks(simulator_for(command), until=text).findings.values()
    assert text in failure.finding.text
    assert fix in failure.finding.hint


@pytest.mark.release
@pytest.mark.parametrize("name", cases(CORRECT, "mktemp", "logs"))
def test_a_correct_command_passes(name):
    if name == "sqlite3" and not shutil.which(name):
        pytest.skip("sqlite3 is not installed")
    simulator = simulator_for(CORRECT[name])
    assert len(simulator.task_trials) > 1
    assert [failure.finding.text for failure in sweep_tasks(simulator).findings.values()] == []


def test_a_series_of_writes_has_few_points():
    assert len(simulator_for("for n in $(seq 100); do echo $n >> rows; done").task_trials) == 5


def test_a_once_step_is_not_crashed():
    assert not simulator_for("echo a >> rows", "effect = 'once'").task_trials


def test_a_command_that_cannot_be_traced_is_a_gap(monkeypatch):
    monkeypatch.setattr(file_tracing, "find_obstacle", lambda: "Graft itself is being traced")
    simulator = simulator_for(FAULTY["empty"][0])
    sweep = sweep_tasks(simulator)
    assert not sweep.findings
    assert any("only before and after" in gap.text for gap in simulator.coverage_report(sweep).gaps)


@pytest.mark.release
@pytest.mark.parametrize("flow", sorted(path.name for path in GALLERY.glob("*.toml")))
def test_only_the_faulty_flows_of_the_gallery_have_findings(flow, tmp_path):
    shutil.copytree(GALLERY, tmp_path, dirs_exist_ok=True)
    assert bool(sweep_tasks(simulator_of(flow)).findings) == (".fixed." not in flow)


@pytest.mark.release
@pytest.mark.parametrize("compress", ["cat", "gzip"])
def test_a_member_that_is_added_to_a_tar_archive_twice_is_a_finding(compress):
    subprocess.run(["tar", "-cf", "year.tar", "input"], check=True)
    simulator = simulator_for(f"tar -rf year.tar input; {compress} < year.tar > all")
    assert findings(simulator, "a:crash@end").endswith("left 3 members instead of 2 in all")


@pytest.mark.release
def test_the_times_logs_and_binary_files_in_a_tar_archive_may_differ():
    simulator = simulator_for("echo a >> a.log; head -c 1 /dev/zero >> b; tar -czf a.tgz input a.log b; touch input")
    sweep = FlowSweep()
    sweep.add(simulator.replay(named_trial(simulator, ["a:crash@end"])))
    assert not sweep.findings
    assert not any("a.tgz" in gap.text for gap in sweep.coverage.gaps)


@pytest.fixture
def repository():
    script = "git init -q; git config user.name ci; git config user.email ci@example.org; git add .; git commit -qm a"
    subprocess.run(script, shell=True, check=True)


@pytest.mark.parametrize("command", ["git tag v2", "echo 6 > input; git commit -qam b"])
@pytest.mark.release
def test_git_that_fails_because_it_has_succeeded_is_a_finding(repository, command):
    simulator = simulator_for(command)
    (finding,) = simulator.replay(named_trial(simulator, ["a:crash@end"])).findings
    assert "`a` cannot recover" in finding.text
    assert "git tag -f" in finding.hint


@pytest.mark.release
@pytest.mark.parametrize(
    "command",
    [
        "git tag -f v2",
        pytest.param("echo 6 > input; git diff --quiet HEAD || git commit -qam b", marks=pytest.mark.release),
    ],
)
def test_the_lock_files_of_git_are_one_tip_and_its_other_files_are_not_compared(repository, command):
    sweep = sweep_tasks(simulator_for(command))
    assert not sweep.findings
    assert not sweep.coverage.gaps
    assert [tip.rule for tip in sweep.remarks] == ["git_lock"]


@pytest.mark.parametrize("complaint", ["true", "echo does not work under ptrace >&2"])
def test_a_command_that_fails_when_traced_runs_untraced(complaint):
    simulator = simulator_for(f"grep -q 'TracerPid:.0' /proc/self/status || {{ {complaint}; exit 1; }}; touch out")
    sweep = sweep_tasks(simulator)
    assert not sweep.findings
    (gap,) = simulator.coverage_report(sweep).gaps
    assert "only before and after" in gap.text


@pytest.mark.release
@pytest.mark.parametrize(("timeouts", "is_finding"), [({1}, False), ({1, 2, 3}, True)])
def test_a_retry_that_times_out_is_a_finding_only_if_it_does_so_in_replays(monkeypatch, timeouts, is_finding):
    simulator = simulator_for("touch out")
    run_traced = commands._run_traced
    retries = count(1)

    def run_slowly(call, *arguments):
        return None if call.previous and next(retries) in timeouts else run_traced(call, *arguments)

    monkeypatch.setattr(commands, "_run_traced", run_slowly)
    result = simulator.replay(named_trial(simulator, ["a:crash@end"]))
    assert bool(result.findings) == is_finding
    assert any("took more than" in gap.text for gap in result.coverage.gaps) != is_finding


@pytest.mark.release
def test_the_report_names_a_command_that_fails_without_faults():
    Path("flow.toml").write_text("nodes.a.run = 'touch out'\nnodes.b = { needs = ['a'], run = 'echo no >&2; exit 3' }")
    code, output, errors = graft_process("sim", "flow.toml", "--real", "--seeds=1", cwd=Path.cwd())
    assert code == 1, errors
    assert "`b` was mocked: it fails without faults: the command exited with 3: no\n" in output
    assert "no network" not in output


def rare_command(tmp_path_factory, is_rare):
    """Return a command that writes another value in those retries whose number passes a test."""
    counter = tmp_path_factory.mktemp("counter") / "retries"
    counter.touch()
    return (
        f"s=0; if test -e out; then echo >> {counter}; if test $(wc -l < {counter}) {is_rare}; then s=1; fi; fi; "
        "touch out; echo took ${s}s > summary.txt"
    )


@pytest.mark.release
def test_a_difference_that_does_not_follow_the_fault_is_a_tip(tmp_path_factory):
    simulator = simulator_for(rare_command(tmp_path_factory, "-le 2"))
    result = simulator.replay(named_trial(simulator, ["a:crash@end"]))
    assert not result.findings
    (tip,) = result.remarks
    assert "summary.txt" in tip.message


@pytest.mark.release
def test_a_sweep_finishes_its_reports_although_a_finding_does_not_recur(tmp_path_factory):
    command = rare_command(tmp_path_factory, "-le 2") + "; test $s = 0"
    Path("flow.toml").write_text(f"nodes.a.run = '{command}'")
    junit = tmp_path_factory.mktemp("reports") / "real.xml"
    arguments = ("sim", "flow.toml", "--real", "--seeds=2", "--jobs=1", f"--junit={junit}")
    code, output, errors = graft_process(*arguments, cwd=Path.cwd())
    assert code == 0, output + errors
    assert "did not recur" in output
    assert 'failures="0"' in junit.read_text()


@pytest.mark.release
@pytest.mark.parametrize(
    ("command", "fault", "fix"),
    [
        ("test -f rows || seq 3 > rows; cp rows copy", "crash@file2", "temporary name"),
        ("test -f rows || seq 3 > rows; grep -q 3 rows", "crash@file2", "temporary name"),
        (f"{sys.executable} -S update.py", "crash@end", "applying any change twice"),
    ],
    ids=["copied", "read", "update"],
)
def test_the_fix_suits_what_was_observed(command, fault, fix):
    with closing(sqlite3.connect("db")) as db:
        db.executescript("create table t(n); insert into t values (1)")
    Path("update.py").write_text("import sqlite3; sqlite3.connect('db').executescript('update t set n = n + 1')")
    simulator = simulator_for(command)
    (finding,) = simulator.replay(named_trial(simulator, [f"a:{fault}"])).findings
    assert fix in finding.hint
    assert "flock" not in finding.hint


@pytest.mark.parametrize(
    ("name", "failing", "has_tip"), [("lock", "b", True), ("lock", "c", False), ("a.tmp", "b", False)]
)
@pytest.mark.release
def test_a_file_that_only_a_failure_leaves_is_a_tip(name, failing, has_tip):
    later = f"[nodes.b]\nneeds = ['a']\nrun = 'true'\n[nodes.c]\nneeds = ['b']\nrun = 'rm -f {name}'"
    simulator = simulator_for(f"touch {name}", later)
    result = simulator.replay(named_trial(simulator, [f"{failing}:step_error"]))
    assert (result.status, result.findings) == ("failed", ())
    assert ["finally" in tip.fix for tip in result.remarks] == [True] * has_tip


@pytest.mark.release
@pytest.mark.parametrize("log", ["CMakeFiles/configure.yaml", "build/Testing/costs.txt"])
def test_the_records_in_a_cmake_build_tree_are_not_compared(log):
    simulator = simulator_for(f"mkdir -p CMakeFiles build/Testing; touch build/CMakeCache.txt; echo ran >> {log}")
    assert not findings(simulator, "a:crash@end")


@pytest.mark.release
def test_a_half_built_directory_that_a_retry_trusts_needs_a_temporary_name():
    simulator = simulator_for("test -d d || { mkdir d; cp input d; }", "[nodes.b]\nneeds = ['a']\nrun = 'cat d/input'")
    (finding,) = simulator.replay(named_trial(simulator, ["a:crash@file2"])).findings
    assert "rename it last" in finding.hint


@pytest.mark.release
@pytest.mark.parametrize("command", ["test -d out || cp -r build out", "cp -r build out"])
def test_a_half_copied_directory_gets_a_remedy_that_works(command):
    Path("build").mkdir()
    Path("build/page").write_text("text\n")
    simulator = simulator_for(command)
    (finding,) = simulator.replay(named_trial(simulator, ["a:crash@file2"])).findings
    remedy = finding.hint.split("`")[1].replace("…", "cp -r build")
    assert "out.tmp" in remedy
    assert not sweep_tasks(simulator_for(remedy)).findings
    subprocess.run(["sh", "-ec", f"{remedy}; {remedy}"], check=True)
    assert [path.name for path in Path("out").iterdir()] == ["page"]


@pytest.mark.release
@pytest.mark.skipif(not shutil.which("sqlite3"), reason="needs the sqlite3 command")
def test_a_finding_names_the_damaged_table_before_a_later_report():
    subprocess.run(["sqlite3", "shop.db", "create table t(n); insert into t values (1)"], check=True)
    report = "[nodes.b]\nneeds = ['a']\nrun = \"sqlite3 shop.db 'select n from t' > report\""
    simulator = simulator_for("sqlite3 shop.db 'update t set n = n * 10'", report)
    (finding,) = simulator.replay(named_trial(simulator, ["a:crash@end"])).findings
    assert "in shop.db:t" in finding.text
    assert "one transaction" in finding.hint


@pytest.mark.release
def test_a_killed_clone_is_not_told_to_refresh_its_index(repository):
    simulator = simulator_for("test -d copy || git clone -q . copy; find copy -name '*.lock' -delete; cat copy/input")
    fixes = [tip.fix for tip in sweep_tasks(simulator).remarks]
    assert fixes
    assert not [fix for fix in fixes if "git reset" in fix]


@pytest.mark.release
def test_a_commit_whose_lock_was_deleted_is_told_to_refresh_its_index(repository):
    commit = "echo 6 > input; git diff --quiet HEAD || git commit -qam b; git diff --cached --quiet"
    sweep = sweep_tasks(simulator_for(f"find .git -name '*.lock' -delete; {commit}"))
    assert any("git reset -q" in tip.fix for tip in sweep.remarks)
