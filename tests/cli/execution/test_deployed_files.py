"""A deployed flow finds the directories, links and Python code that it had in the working tree."""

import json
import os
from pathlib import Path

import pytest

COMMAND = "name = 'etl'\noutputs.out = '${ a.out }'\n[nodes.a]\nrun = '%s'\n"
RATES = """
name = "etl"
nodes.thread.python = "tasks:rate"
nodes.command.run = "python -c 'import shop; print(shop.RATE)'"
outputs.out = "${ [thread.out, command.out] }"
"""
TASKS = """
import subprocess, sys

VERSION = 1

def rate():
    import shop
    return [VERSION, shop.RATE, int(subprocess.check_output([sys.executable, "-c", "import shop; print(shop.RATE)"]))]
"""


def run(graft):
    result = graft("run", "etl")
    assert result.code == 0, result.err
    return json.loads(result.out)["out"]


def test_empty_directories_and_links_are_deployed(graft, write):
    write("src/flow.toml", COMMAND % "echo x > out/a && cat current/a.sql && echo 3 > v2/b && cat current/b")
    write("src/v1/a.sql", "1")
    write("src/v2/a.sql", "2")
    os.mkdir("src/out")
    os.symlink(os.path.abspath("src/v2"), "src/current")
    assert "warning" not in graft("deploy", "src").err
    assert run(graft) == "23"
    assert not Path("src/v2/b").exists()
    os.remove("src/current")
    os.symlink("v1", "src/current")
    assert "~ file current" in graft("deploy", "src").out


@pytest.mark.slow
def test_the_import_path_leads_to_the_deployed_code(graft, write, monkeypatch):
    for name, text in {".graftignore": "", "flows/flow.toml": RATES, "flows/tasks.py": TASKS}.items():
        write(f"project/{name}", text)
    write("project/shop/__init__.py", "RATE = 1")
    monkeypatch.setenv("PYTHONPATH", f"{os.path.abspath('project')}:{os.path.abspath('project/flows')}")
    assert "warning" not in graft("deploy", "project/flows").err
    write("project/shop/__init__.py", "RATE = 22")
    write("project/flows/tasks.py", TASKS.replace("= 1", "= 22"))
    assert run(graft) == [[1, 1, 1], "1"]
    monkeypatch.delenv("PYTHONPATH")
    assert run(graft) == [[1, 1, 1], "1"]


@pytest.mark.release
def test_the_cache_key_of_a_command_covers_the_deployed_import_path(graft, write, monkeypatch):
    write("project/.graftignore", "")
    write("project/flows/flow.toml", COMMAND % 'python -c "import shop; print(shop.RATE)"' + "cache = '1d'")
    for rate in "12":
        write("project/shop.py", f"RATE = {rate}")
        monkeypatch.setenv("PYTHONPATH", os.path.abspath("project"))
        graft("deploy", "project/flows")
        monkeypatch.delenv("PYTHONPATH")
        assert run(graft) == rate


@pytest.mark.parametrize("small_bundle_files", [64, 0])
def test_a_change_to_a_bundled_file_is_reported_once(graft, write, monkeypatch, small_bundle_files):
    monkeypatch.setattr("graft.dispatch.workspaces.SMALL_BUNDLE_FILES", small_bundle_files)
    later = "[nodes.b]\nrun = 'echo 3 > last.txt'\nneeds = ['a']\n"
    write("src/flow.toml", COMMAND % "cat kept.txt; echo 2 > last.txt; rm gone.txt; touch new.txt" + later)
    for name in ("kept", "last", "gone"):
        write(f"src/{name}.txt", "1\n")
    graft("deploy", "src")
    result = graft("run", "etl")
    assert result.code == 0, result.err
    warnings = {
        line.partition("the run has changed ")[2].partition(", and that")[0] for line in result.err.splitlines()
    }
    assert warnings == {"", "gone.txt, last.txt"}


def test_a_bundled_file_that_a_step_stores_again_is_not_reported(graft, write):
    write("src/flow.toml", COMMAND % "echo 2 > report.txt" + "artifacts = ['report.txt']\n")
    write("src/report.txt", "1\n")
    graft("deploy", "src")
    result = graft("run", "etl")
    assert result.code == 0, result.err
    assert "has changed" not in result.err
