"""Graft replaces functions of `os` while other threads use them."""

import os
import shutil

from graft.worker.logs.descriptors import StandardDescriptors


def test_a_removal_outlives_a_replacement_of_os_close(tmp_path, monkeypatch):
    (tmp_path / "tree/inner").mkdir(parents=True)
    (tmp_path / "tree/inner/file").touch()
    descriptors = StandardDescriptors(lambda stream, data: None)
    monkeypatch.setattr(os, "unlink", lambda *args, real=os.unlink, **keys: (descriptors.close(), real(*args, **keys)))
    shutil.rmtree(tmp_path / "tree")
    assert not (tmp_path / "tree").exists()
