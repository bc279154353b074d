"""A step parks instead of passing on, or reading, an output directory that is not what its run has written."""

from pathlib import Path

import pytest

from tests.support.terminals import Program
from tests.support.waiting import until_sync

SHARED = """
take_turns = false
params.name.type = "string"
[nodes.write]
run = 'mkdir -p out; echo 1 > "out/$NAME"'
env.NAME = "${ params.name }"
output = "files"
output_path = "out"
[nodes.go]
needs = ["write"]
wait = "signal"
[nodes.read]
needs = ["go"]
run = "%s"
[outputs]
read = "${ read.out }"
"""


def test_a_link_that_leads_outside_parks_the_step(graft, write, tmp_path_factory):
    (outside := tmp_path_factory.mktemp("outside") / "data").write_text("1")
    write("make.sh", f"mkdir -p out; rm -f out/data; ln -s {outside} out/data")
    write("flow.toml", 'nodes.make = { run = "sh make.sh", output = "files", output_path = "out/*" }')
    result = graft("run", "flow.toml", "--id", "r")
    assert result.code == 3, result.err
    assert "skips links that lead outside: out/data" in " ".join(result.err.split())
    write("make.sh", f"rm -f out/data; cp {outside} out/data")
    assert graft("retry", "r").code == 0


@pytest.mark.parametrize("command", ["cat out/*", "tar cf all.tar out"])
def test_a_file_that_another_run_has_added_parks_the_reader(graft, write, command):
    write("flow.toml", SHARED % command)
    for name in "ab":
        assert graft("run", "flow.toml", "--id", name, "--name", name).code == 3
    result = graft("signal", "a", "go")
    assert result.code == 3, result.err
    assert "another run has added out/b" in " ".join(result.err.split())
    Path("out/b").unlink()
    assert graft("retry", "a").code == 0


@pytest.mark.parametrize("command", ["cat out/*", "cat out/*a", "grep -rh . out"])
def test_a_file_that_another_run_has_rebuilt_is_no_conflict(graft, write, command):
    write("flow.toml", (SHARED % command).replace("mkdir -p out", "rm -rf out; mkdir out"))
    for run_id in "ab":
        assert graft("run", "flow.toml", "--id", run_id, "--name", "a").code == 3
    result = graft("signal", "a", "go")
    assert result.code == 0, result.err
    assert "another run" not in result.err


@pytest.mark.parametrize(("pattern", "code"), [("out/*", 1), ("out/*.txt", 0)])
def test_a_pattern_does_not_lose_a_match_that_another_run_has_removed(graft, write, pattern, code):
    flow = (SHARED % f"cat {pattern}").replace("mkdir -p out", "rm -rf out; mkdir out; echo 2 > out/both.txt")
    write("flow.toml", flow)
    assert graft("run", "flow.toml", "--id", "a", "--name", "only").code == 3
    assert graft("run", "flow.toml", "--id", "b", "--name", "../elsewhere").code == 3
    result = graft("signal", "a", "go")
    assert result.code == code, result.err
    assert ("another run has removed out/only" in result.err) == bool(code)


@pytest.mark.parametrize("command", ["cat out/*", "tar cf all.tar out"])
@pytest.mark.parametrize(("file", "second", "code"), [("x.db", "a", 0), ("x.db", "b", 1), ("x.log", "b", 0)])
def test_a_rebuilt_database_or_log_is_not_an_added_file(graft, write, command, file, second, code):
    write("flow.toml", (SHARED % command).replace('echo 1 > "out/$NAME"', f"echo $NAME > out/{file}"))
    assert graft("run", "flow.toml", "--id", "first", "--name", "a").code == 3
    assert graft("run", "flow.toml", "--id", "second", "--name", second).code == 3
    result = graft("signal", "first", "go")
    assert result.code == code, result.err
    assert ("another run has overwritten out/x.db" in result.err) == bool(code)


CHARGE = '[nodes.charge]\nrun = "echo charge >> ledger"\nundo.run = "echo refund >> ledger"'
CONFLICTS = {
    "removed": SHARED.replace("mkdir -p out", "rm -rf out; mkdir out") % "grep -rl 1 out | cut -c5",
    "overwritten": SHARED.replace('echo 1 > "out/$NAME"', "echo $NAME > out/name") % "cat out/name",
}


@pytest.mark.parametrize(("event", "effect"), [("removed", ""), ("overwritten", 'effect = "once"')])
def test_a_conflict_starts_no_undo_and_its_remedy_works(graft, write, event, effect):
    write("flow.toml", CONFLICTS[event].replace("[outputs]", f"{effect}\n[outputs]") + CHARGE)
    for name in "ab":
        assert graft("run", "flow.toml", "--id", name, "--name", name).code == 3
    result = graft("signal", "a", "go")
    assert (result.code, f"another run has {event}" in result.err) == (3, True), result.err
    assert "`graft retry a --stale rerun`" in " ".join(result.err.split())
    assert graft("retry", "a", "--stale", "rerun").code == 3
    assert '{"read": "a"}' in graft("signal", "a", "go").out
    assert Path("ledger").read_text().split() == ["charge", "charge"]


def test_a_file_that_another_run_has_removed_during_a_step_is_written_again(graft, write, tmp_path):
    gate = """run = 'test $NAME = b || { touch held; until test -e go; do sleep 0.02; done; }'
    env.NAME = "${ params.name }\""""
    write("flow.toml", CONFLICTS["removed"].replace('wait = "signal"', gate) + CHARGE)
    with Program("run", "flow.toml", "--id", "a", "--name", "a", cwd=tmp_path) as first:
        until_sync(Path("held").exists)
        assert graft("run", "flow.toml", "--name", "b").code == 0
        write("go", "")
        assert first.end() == 3, first.err
    assert '{"read": "a"}' in graft("retry", "a", "--stale", "rerun").out


@pytest.mark.parametrize("setting", ['missing_files = "fail"', 'missing_files = "warn"', "carry_files = false"])
def test_a_flow_that_does_not_park_fails_at_a_conflict(graft, write, setting):
    write("flow.toml", setting + CONFLICTS["overwritten"] + CHARGE)
    for name in "ab":
        assert graft("run", "flow.toml", "--id", name, "--name", name).code == 3
    result = graft("signal", "a", "go")
    assert (result.code, "another run has overwritten" in result.err) == (1, True), result.err


def test_a_cleanup_needs_no_file_that_another_run_has_removed(graft, write):
    write("flow.toml", (SHARED % "rm -f out/*").replace("mkdir -p out", "rm -rf out; mkdir out"))
    for name in "ab":
        assert graft("run", "flow.toml", "--id", name, "--name", name).code == 3
    assert graft("signal", "b", "go").code == 0
    result = graft("signal", "a", "go")
    assert result.code == 0, result.err


TIDY = {
    "step": '[nodes.tidy]\nneeds = ["read"]\nrun = "%s"',
    "finally": '[finally.tidy]\nrun = "%s"',
    "undo": '[nodes.write.undo]\nrun = "%s"',
}


@pytest.mark.parametrize(
    ("kind", "cleanup", "second"),
    [
        ("step", "rm -f out/*", "a"),
        ("step", "sh tidy.sh", "a"),
        ("finally", "rm out/*", "b"),
        ("undo", "rm -f out/*", "a"),
    ],
)
def test_the_cleanup_of_another_run_stops_the_reader(graft, write, kind, cleanup, second):
    write("tidy.sh", "find . -name a -delete")
    write("flow.toml", SHARED % "tar cf all.tar out" + TIDY[kind] % cleanup)
    assert graft("run", "flow.toml", "--id", "first", "--name", "a").code == 3
    assert graft("run", "flow.toml", "--id", "second", "--name", second).code == 3
    graft(*(["cancel", "second"] if kind == "undo" else ["signal", "second", "go"]))
    assert not Path("out/a").exists()
    result = graft("signal", "first", "go")
    assert result.code == (3 if kind == "undo" else 1), result.err
    assert "another run has removed out/a" in result.err


def test_a_run_may_read_a_directory_after_its_own_cleanup(graft, write):
    tail = '\n[nodes.pack]\nneeds = ["tidy"]\nrun = "tar cf rest.tar out"'
    write("flow.toml", SHARED % "cat out/*" + TIDY["step"] % "rm out/*" + tail)
    for run_id in ("first", "second"):
        assert graft("run", "flow.toml", "--id", run_id, "--name", "a").code == 3
        assert graft("signal", run_id, "go").code == 0
