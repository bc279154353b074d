"""A guess about the files of an unobserved command may cost a miss or a warning, but never excuses a change."""

import json
import mmap
import os
from pathlib import Path

import pytest

from graft.worker.cache import file_references, footprint_recorder

PURE = "effect = 'pure'"
CACHED = "cache = '1d'"
GATE = "\nnodes.gate = { needs = ['a'], run = 'test -e open' }\noutputs.a = '${ a.out }'\n"


@pytest.fixture(autouse=True)
def unobserved(monkeypatch):
    monkeypatch.setenv("GRAFT_OBSERVE", "off")


def result_after_edit(graft, flow, edit):
    """Return the result of `a` in the retry of a run whose gate was closed."""
    assert graft("run", str(flow), "--id", "r").code == 1
    assert graft("retry", "r", "--stale", "fail").code == 1
    edit()
    Path(flow).with_name("open").touch()
    assert graft("retry", "r", "--stale", "fail").code == 2
    return json.loads(graft("retry", "r").out)["a"]


@pytest.mark.parametrize("kind", [PURE, CACHED])
@pytest.mark.parametrize(
    ("flow", "command"),
    [
        ("current/flow.toml", "cat ../settings"),
        ("current/flow.toml", "cat ../set*"),
        ("current/flow.toml", "cd .. && cat settings"),
        ("flow.toml", "cd current && cat ../settings"),
    ],
)
def test_a_link_is_followed_before_dot_dot(graft, write, kind, flow, command):
    os.makedirs("releases/1")
    os.symlink("releases/1", "current")
    write("releases/settings", "old")
    write(flow, f"nodes.a = {{ run = '{command}', {kind} }}" + GATE)
    assert result_after_edit(graft, flow, lambda: write("releases/settings", "new")) == "new"


@pytest.mark.parametrize("kind", [PURE, CACHED])
def test_a_variable_that_a_branch_sets_hides_no_file(graft, write, kind):
    command = "if true; then stage=ci; else stage=dev; fi; cat config/$stage.yml"
    write("flow.toml", f"nodes.a = {{ run = '{command}', {kind} }}" + GATE)
    write("config/ci.yml", "old")
    assert result_after_edit(graft, "flow.toml", lambda: write("config/ci.yml", "new")) == "new"


@pytest.mark.parametrize("kind", [PURE, CACHED])
@pytest.mark.parametrize(
    "step", ["run = 'cat $(find {}/project/incoming -type f)'", "cwd = '..', run = 'grep -rh ^new . || true'"]
)
def test_a_directory_counts_wherever_it_is(graft, write, tmp_path, kind, step):
    write("project/incoming/first", "")
    flow = write("project/ci/flow.toml", f"nodes.a = {{ {step.format(tmp_path)}, {kind} }}" + GATE)
    assert result_after_edit(graft, flow, lambda: write("project/incoming/second", "new")) == "new"


@pytest.fixture
def lake(write, tmp_path_factory):
    """Return a directory outside the project, which the flow's function gets as a string."""
    lake = tmp_path_factory.mktemp("lake")
    (lake / "first").touch()
    write("listing.py", "import os\ndef last(place):\n    return max(os.listdir(place))\n")
    write("flow.toml", f"nodes.a = {{ python = 'listing:last', with.place = '{lake}', {PURE} }}" + GATE)
    return lake


def test_an_outside_directory_counts_for_a_function(graft, lake):
    assert result_after_edit(graft, "flow.toml", (lake / "second").touch) == "second"


def test_a_partial_run_notices_a_change_in_a_functions_outside_directory(graft, write, lake):
    write("open", "")
    assert graft("run", "flow.toml").code == 0
    (lake / "first").write_text("edited")
    result = graft("run", "flow.toml", "--from", "gate")
    assert result.code == 0
    assert f"stale, so it runs again: ../{lake.name}/first" in result.err


def test_a_shared_directory_does_not_count_for_a_function(graft, monkeypatch, lake):
    monkeypatch.setenv("HOME", str(lake))
    assert graft("run", "flow.toml", "--id", "r").code == 1
    (lake / "second").touch()
    assert graft("retry", "r", "--stale", "fail").code == 1


@pytest.mark.parametrize("limit", ["MAX_HASHED_FILES", "MAX_HASHED_BYTES"])
def test_an_outside_directory_beyond_the_limits_prevents_caching(graft, write, tmp_path, monkeypatch, limit):
    monkeypatch.setattr(file_references, limit, 1)
    write("lake/1", "1")
    write("lake/2", "2")
    write("ci/flow.toml", f"nodes.a = {{ run = 'ls {tmp_path}/lake; echo >> calls', {CACHED} }}" + GATE)
    for run in ("first", "second"):
        write("ci/open", "")
        assert f"not cached: {tmp_path}/lake" in graft("run", "ci/flow.toml", "--id", run).err
        write(f"lake/{run}", "")
    assert Path("ci/calls").read_text() == "\n\n"
    assert graft("retry", "first", "--from", "gate").code == 0


@pytest.mark.parametrize("kind", [PURE, CACHED])
@pytest.mark.parametrize("file", ["logs/monday", "logs/tuesday"])
@pytest.mark.parametrize("also", ["true", "touch $LOG_DIR/.seen"])
def test_a_directory_counts_whatever_its_variable_is_called(graft, write, kind, file, also):
    step = f"run = 'grep -rh . $LOG_DIR || true; sh -c \"$(cat also)\"', env.LOG_DIR = 'logs', {kind}"
    write("flow.toml", f"nodes.a = {{ {step} }}" + GATE)
    write("also", also)
    write("logs/monday", "")
    assert result_after_edit(graft, "flow.toml", lambda: write(file, "new")) == "new"


def test_the_runs_own_files_in_an_output_directory_make_nothing_stale(graft, write):
    flow = """
        nodes.first = { run = 'sh -c "$(cat one)" --out results', effect = "pure" }
        nodes.a = { needs = ["first"], run = 'sh -c "$(cat two)"' }
    """
    write("flow.toml", flow + GATE)
    write("one", "echo 1 > results/one")
    write("two", "echo 2 > results/two; echo 3 > results/earlier")
    write("results/earlier", "")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert graft("retry", "r", "--stale", "fail").code == 1


# The edit is hidden from Graft, like one that the user saves while the step runs.
EDIT = 'sh -c "$(cat edit)"'
TESTED = f"""
    nodes.a = {{ run = "cat src/*.c", effect = "pure" }}
    nodes.test = {{ needs = ["a"], run = 'grep -rq fixed src || {{ {EDIT}; exit 1; }}' }}
    outputs.a = "${{ a.out }}"
"""


@pytest.mark.parametrize("listed", [100, 0])
@pytest.mark.parametrize("file", ["src/app.c", "src/new.c"])
def test_an_edit_during_a_failed_step_is_not_taken_for_its_work(graft, write, monkeypatch, file, listed):
    monkeypatch.setattr(footprint_recorder, "MAX_LISTED_FILES", listed)
    write("flow.toml", TESTED)
    write("src/app.c", "")
    write("edit", f"echo fixed > {file}")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert "which a reads" in graft("retry", "r", "--stale", "fail").err
    assert json.loads(graft("retry", "r").out) == {"a": "fixed"}


def test_a_change_that_a_failed_step_may_have_made_repeats_no_ordinary_step(graft, write):
    flow = TESTED.replace('needs = ["a"]', 'needs = ["load"]')
    write("flow.toml", flow + "nodes.load = { needs = ['a'], run = 'echo >> loaded' }")
    write("src/app.c", "")
    write("edit", "echo fixed > src/app.c")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert "warning: src/app.c, which a reads, has changed" in graft("retry", "r").err
    assert Path("loaded").read_text() == "\n"


def test_an_edit_during_a_cached_step_makes_it_stale(graft, write):
    write("flow.toml", f"nodes.a = {{ run = 'grep . data; {EDIT}', {CACHED} }}" + GATE)
    write("data", "old")
    write("edit", "grep -q new data || echo new > data")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("open", "")
    assert json.loads(graft("retry", "r").out) == {"a": "new"}


@pytest.mark.parametrize("kind", [PURE, CACHED])
def test_a_successful_edit_in_place_makes_nothing_stale(graft, write, kind):
    flow = f"nodes.read.run = 'cat data'\nnodes.a = {{ needs = ['read'], run = 'sed -i s/old/new/ data', {kind} }}"
    write("flow.toml", flow + GATE)
    write("data", "old")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert graft("retry", "r", "--stale", "fail").code == 1


@pytest.mark.parametrize("command", [["run", "flow.toml"], ["retry", "r"]])
def test_a_write_through_a_mapping_is_noticed(graft, write, monkeypatch, command):
    """Only the first write to a mapped page changes the file's times. All runs share this process, as in a daemon."""
    monkeypatch.setattr("graft.worker.cache.digests.SETTLED_NS", -(10**12))
    write("flow.toml", f"nodes.a = {{ run = 'head -c 2 array', {CACHED} }}" + GATE)
    Path("array").write_bytes(bytes(5 << 20))
    with open("array", "r+b") as file, mmap.mmap(file.fileno(), 0) as array:
        array[:2] = b"v1"
        assert graft("run", "flow.toml", "--id", "r").code == 1
        array[:2] = b"v2"
    write("open", "")
    assert json.loads(graft(*command).out) == {"a": "v2"}


UNNAMED_INPUT = """nodes.a = { run = 'perl -e "open F, join q(.), qw(in txt); print <F>"', cache = '1d' }"""


def test_a_retry_reruns_a_cached_step_that_may_have_read_a_changed_file(graft, write):
    write("flow.toml", UNNAMED_INPUT + GATE)
    write("in.txt", "old")
    assert result_after_edit(graft, "flow.toml", lambda: write("in.txt", "new")) == "new"


def test_a_retry_repeats_no_effect_over_a_file_that_a_step_may_have_read(graft, write):
    mail = "\nnodes.mail = { needs = ['a'], run = 'echo sent >> outbox' }"
    write("flow.toml", UNNAMED_INPUT + mail + GATE.replace("['a']", "['mail']"))
    write("in.txt", "old")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("open", "")
    retry = graft("retry", "r")
    assert retry.code == 0
    assert "open, which a may read, has changed" in retry.err
    assert Path("outbox").read_text() == "sent\n"
