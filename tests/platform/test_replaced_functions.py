"""Graft replaces functions of `os` while other threads use them."""

import functools
import os
import shutil
import sys

import pytest

from graft.platform.os_functions import replace_os_function
from graft.worker.logs.descriptors import StandardDescriptors


def test_a_removal_outlives_a_replacement_of_os_close(tmp_path, monkeypatch):
    (tmp_path / "tree/inner").mkdir(parents=True)
    (tmp_path / "tree/inner/file").touch()
    descriptors = StandardDescriptors(lambda stream, data: None)
    monkeypatch.setattr(os, "unlink", lambda *args, real=os.unlink, **keys: (descriptors.close(), real(*args, **keys)))
    shutil.rmtree(tmp_path / "tree")
    assert not (tmp_path / "tree").exists()


@pytest.mark.parametrize("name", ["close", "lstat"])
def test_a_removal_outlives_a_replacement_before_each_of_its_lines(name, tmp_path, monkeypatch):
    (tmp_path / "tree/inner").mkdir(parents=True)
    monkeypatch.setattr(os, name, real := getattr(os, name))

    def replace(frame, event, argument):
        replace_os_function(name, functools.wraps(real)(functools.partial(real)))
        return replace

    previous = sys.gettrace()
    sys.settrace(replace)
    try:
        shutil.rmtree(tmp_path / "tree")
    finally:
        sys.settrace(previous)
    assert not (tmp_path / "tree").exists()
