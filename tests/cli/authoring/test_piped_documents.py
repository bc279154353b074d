"""Flows, workflows and crontabs pass through pipes as UTF-8, also under an ASCII locale."""

import os
import subprocess
import tomllib

import pytest

from tests.support.forking import graft_command

ASCII = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}


def pipe(command, data, directory):
    argv = [*graft_command(), *command.split(), "-"]
    return subprocess.run(argv, input=data, capture_output=True, env=os.environ | ASCII, cwd=directory, check=False)


@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("import github-actions", 'on: push\njobs: {j: {steps: [{run: echo "Zoë"}]}}'),
        ("fmt", """[nodes.j]\nrun = 'echo "Zoë"'"""),
    ],
)
def test_non_ascii_text_keeps_its_meaning(tmp_path, command, text):
    flow = tomllib.loads(pipe(command, text.encode(), tmp_path).stdout.decode())
    assert flow["nodes"]["j"]["run"] == 'echo "Zoë"'


def test_invalid_bytes_are_reported(tmp_path):
    assert pipe("import crontab", b"@daily echo \xff", tmp_path).stderr.startswith(b"error: standard input is not text")
