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


@pytest.mark.release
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


def test_the_files_that_a_deployed_flow_leaves_are_listed_and_kept(graft, write):
    write("src/flow.toml", COMMAND % "cat kept.txt; echo 2 > last.txt; touch new.txt")
    for name in ("kept", "last"):
        write(f"src/{name}.txt", "1\n")
    graft("deploy", "src")
    result = graft("run", "etl", "--id", "r")
    assert result.code == 0, result.err
    assert "final files: last.txt, new.txt" in result.err
    assert "warning" not in result.err
    path = graft("artifacts", "r", "get", "--to", "fetched").out.splitlines()[0]
    with open(path) as file:
        assert file.read() == "2\n"
