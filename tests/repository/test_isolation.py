"""The flows that one test file loads do not affect the next file."""

import subprocess
import sys
from pathlib import Path

FIRST = """\
from graft.usercode.functions import resolve

def test_loads_a_flow(tmp_path):
    (tmp_path / "shop.py").write_text("import socket\\nclient = socket.socket()\\ndef load(): pass\\n")
    resolve("shop:load", tmp_path)
"""
SECOND = """\
import importlib.util
from graft.usercode.by_value.run_copies import free_dropped_code

def test_sees_nothing_of_it():
    free_dropped_code()
    assert importlib.util.find_spec("shop") is None
"""


def test_a_module_with_an_open_client_is_unloaded_without_a_warning(tmp_path):
    (tmp_path / "test_first.py").write_text(FIRST)
    (tmp_path / "test_second.py").write_text(SECOND)
    options = ["--disable-plugin-autoload", "-p", "xdist", "-p", "tests.conftest", "-W", "error"]
    command = [sys.executable, "-m", "pytest", *options, f"--basetemp={tmp_path / 'tmp'}", f"--rootdir={tmp_path}"]
    root = Path(__file__).resolve().parents[2]
    result = subprocess.run([*command, tmp_path], cwd=root, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "2 passed" in result.stdout
