"""`--from`, `--only` and `graft upgrade` track the same files as the cache."""

import json
import os
import time

import pytest

from tests.support.background import background_server


@pytest.fixture
def edit(write):
    def edit(name, text):
        later = time.time() + 60  # file timestamps are coarser than the clock
        os.utime(write(name, text), (later, later))

    return edit


def flow(node, last="run = 'true'"):
    nodes = f"[nodes.a]\n{node}\n[nodes.b]\nneeds = ['a']\n{last}"
    return f"name = 'f'\nparams.file.default = 'sub/v.txt'\n{nodes}\n[outputs]\no = '${{ a.out }}'"


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("node", "file"),
    [
        ("run = 'cat v.txt; true'\ncwd = 'sub'", "sub/v.txt"),
        ("exec = ['cat', '${ params.file }']", "sub/v.txt"),
        ("exec = ['cat', '${ item }']\nfor_each = ['sub/v.txt']", "sub/v.txt"),
        ("python = 'changed_steps:get'\nwith = { path = 'sub' }", "sub/v.txt"),
        ("python = 'changed_steps:get'\nwith = { path = 'sub' }", "changed_helper.py"),
    ],
)
def test_results_are_not_reused_after_file_change(graft, write, edit, node, file):
    write(file, "1")
    write("changed_helper.py", "1")
    write("changed_steps.py", "def get(path):\n    import changed_helper")
    write("flow.toml", flow(node))
    assert graft("run", "flow.toml").code == 0
    assert graft("run", "flow.toml", "--from", "b").code == 0
    edit(file, "2")
    for option in ("--from", "--only"):
        assert graft("run", "flow.toml", option, "b").err.startswith(f"error: {file}, which a ")


def test_files_written_by_run_count_only_if_their_writer_runs_again(graft, write):
    write("v.txt", "1")
    # The pauses keep the writes clear of the steps' edges, where the clocks of the engine and of files can disagree.
    write("flow.toml", flow("run = 'sleep 0.02; uniq v.txt copy'", "run = 'echo 2 >> copy; sleep 0.02'"))
    assert [graft("run", "flow.toml", *args).code for args in ([], ["--from", "a"], ["--from", "b"])] == [0, 0, 2]


@pytest.mark.parametrize(
    ("node", "args", "result", "warns"),
    [
        ("run = 'sh s.sh'", [], "new", False),
        ("run = 'sh s.sh'\ncache = '1d'\nfor_each = [1, 2]", [], ["new", "new"], False),
        ("nodes.inner.run = 'sh s.sh'", [], {"inner": "new"}, False),
        ("run = 'sh s.sh'", ["--keep", "a"], "old", False),
        ("run = 'sh s.sh'\neffect = 'once'", ["--stale", "keep"], "old", True),
    ],
)
def test_an_upgrade_repeats_a_step_whose_script_changed(graft, write, edit, node, args, result, warns):
    write("s.sh", "echo old")
    write("flow.toml", flow(node, "run = 'false'"))
    assert graft("run", "flow.toml", "--id", "r").code == 1
    edit("s.sh", "echo new")
    write("flow.toml", flow(node))
    outcome = graft("upgrade", "r", "--to", "flow.toml", *args)
    assert json.loads(outcome.out) == {"o": result}
    assert ("warning: s.sh, which a runs, has changed" in outcome.err) == warns


def test_a_bundled_run_is_compared_by_content(graft, write, edit, tmp_path_factory):
    write("s.sh", "echo old")
    write("flow.toml", flow("run = 'sh s.sh'"))
    with background_server(tmp_path_factory.mktemp("server")) as address:
        assert graft("run", "flow.toml", "--id", "r", "--server", address).code == 0
        upgrade = ("upgrade", "r", "--to", "flow.toml", "--server", address)
        edit("s.sh", "echo old")
        assert "keeps: a, b" in graft(*upgrade, "--plan").err
        os.utime(write("s.sh", "echo new"), (1, 1))
        result = graft(*upgrade)
        assert "runs again: a (s.sh has changed)" in result.err
        assert json.loads(result.out) == {"o": "new"}


def delete(file):
    file.unlink()
    later = time.time() + 60
    os.utime(file.parent, (later, later))


@pytest.mark.parametrize(
    ("command", "file"),
    [
        ("cat data/*.csv", "data/b.csv"),
        ("grep -r 1 data", "data/deep/b.csv"),
        ("cat data/*/*.csv", "data/deep/b.csv"),
        ("cat *.csv", "b.csv"),
        ("wc -l b.csv", "b.csv"),
    ],
)
def test_deleted_files_are_noticed(graft, write, command, file):
    write("data/a.csv", "1")
    doomed = write(file, "1")
    write("flow.toml", flow(f"run = '{command}'"))
    assert graft("run", "flow.toml", "--id", "r").code == 0
    assert "which a" not in graft("run", "flow.toml", "--from", "b").err
    delete(doomed)
    assert "which a reads" in graft("upgrade", "r", "--to", "flow.toml", "--plan").err
    result = graft("run", "flow.toml", "--from", "b")
    assert f"error: {file}, which a reads, changed" in result.err


def test_a_file_deleted_from_a_bundled_glob_is_noticed(graft, write, tmp_path_factory):
    files = [write(name, "1") for name in ("a.csv", "b.csv", "sub/c.csv")]
    write("flow.toml", flow("run = 'cat *.csv'"))
    with background_server(tmp_path_factory.mktemp("server")) as address:
        command = ("run", "flow.toml", "--server", address)
        assert graft(*command).code == 0
        files.pop().unlink()
        assert graft(*command, "--from", "b").code == 0
        files.pop().unlink()
        assert "error: b.csv, which a reads, changed" in graft(*command, "--from", "b").err
