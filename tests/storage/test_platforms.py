"""The store on file systems and LMDB builds other than the usual ones."""

import errno
import os
import subprocess
import sys

import pytest

from graft.errors import StoreFull
from graft.platform import mounts
from graft.storage.check import verify
from graft.storage.store import open_store


def fail_preallocation(monkeypatch, code):
    def fail(*_):
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "posix_fallocate", fail)


@pytest.mark.parametrize("code", [errno.EOPNOTSUPP, errno.EINVAL])
def test_a_store_opens_without_preallocation(tmp_path, monkeypatch, code):
    fail_preallocation(monkeypatch, code)
    open_store(tmp_path / "data").close()
    assert not verify(tmp_path / "data").damages


def test_preallocation_still_reports_a_full_disk(tmp_path, monkeypatch):
    fail_preallocation(monkeypatch, errno.ENOSPC)
    with pytest.raises(StoreFull):
        open_store(tmp_path / "data")


def test_the_default_lmdb_version_does_not_change_the_format(tmp_path):
    code = "from graft.storage.store import open_store; open_store('data').close()"
    environment = os.environ | {"LMDB_DEFAULT_LIB_VERSION": "1"}
    subprocess.run([sys.executable, "-c", code], cwd=tmp_path, env=environment, check=True)
    assert not verify(tmp_path / "data").damages


def test_a_store_on_a_network_file_system_warns(tmp_path, monkeypatch, caplog):
    open_store(tmp_path / "data").close()
    assert not caplog.messages
    monkeypatch.setitem(mounts.NETWORK, mounts.file_system_type(tmp_path), "NFS")
    open_store(tmp_path / "data").close()
    (warning,) = caplog.messages
    assert f"{tmp_path / 'data'} is on a network file system (NFS)" in warning
