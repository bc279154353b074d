"""The `JobStore` contract, in a directory and on S3."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from graft.errors import UsageError
from graft.executors.interface import JobRejected, Unavailable
from graft.executors.jobs.stores import open_store
from tests.support.s3 import s3_bucket


@pytest.fixture(params=["directory", pytest.param("s3", marks=pytest.mark.slow)])
def store(request, tmp_path):
    if request.param == "directory":
        yield open_store(str(tmp_path / "store"))
    else:
        with s3_bucket("job-stores") as url:
            yield open_store(url)


def test_objects_are_stored_claimed_listed_and_removed(store, tmp_path):
    assert (store.names("o"), store.get("o/a")) == ([], None)
    with pytest.raises(FileNotFoundError):
        store.download("o/a", tmp_path / "copy")
    for content in (b"", os.urandom(9 << 20)):
        (tmp_path / "file").write_bytes(content)
        store.put("o/a", tmp_path / "file")
        open_store(store.url).download("o/a", tmp_path / "copy")
        assert (tmp_path / "copy").read_bytes() == content
    store.put("o.inputs/b", b"b")
    assert store.claim("o/k/claim", b"first") == store.claim("o/k/claim", b"second") == b"first"
    assert store.names("o") == store.names("o/") == ["o/a", "o/k/claim"]
    store.remove([])
    store.remove(["o/missing", "o/a", "o/k/claim"])
    assert (store.names("o"), store.get("o.inputs/b")) == ([], b"b")


def test_concurrent_claims_have_one_winner_and_leave_nothing(tmp_path):
    store = open_store(str(tmp_path / "store"))
    with ThreadPoolExecutor(8) as pool:
        assert len(set(pool.map(lambda number: store.claim("o/k/claim", b"%d" % number), range(32)))) == 1
    store.remove(store.names("o"))
    assert os.listdir(store.url) == []


@pytest.mark.parametrize(("root", "modes"), [(0o777, {0o700, 0o600}), (0o2770, {0o770, 0o660})])
def test_a_directory_is_private_unless_it_is_set_up_for_a_group(tmp_path, root, modes):
    (directory := tmp_path / "store").mkdir()
    directory.chmod(root)
    open_store(str(directory)).put("o/k/request", b"")
    assert {path.stat().st_mode & 0o777 for path in directory.rglob("*")} == modes


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0 or sys.platform != "linux", reason="needs root on Linux")
def test_a_member_without_cap_fsetid_keeps_the_group_of_the_store(tmp_path):
    os.chown(tmp_path, 0, 61001)
    tmp_path.chmod(0o2770)
    code = f"from {open_store.__module__} import open_store; open_store('{tmp_path}').put('o/k/request', b'')"
    subprocess.run(["setpriv", "--clear-groups", "--bounding-set=-fsetid", sys.executable, "-c", code], check=True)
    assert [path.stat().st_gid for path in tmp_path.rglob("*")] == [61001] * 3


def test_unusable_stores_are_reported(tmp_path):
    with pytest.raises(UsageError, match="is not a job store"):
        open_store("relative/path")
    (tmp_path / "file").touch()
    store = open_store(str(tmp_path / "file"))
    with pytest.raises(JobRejected, match="cannot write to the job store"):
        store.put("o/a", b"")
    with pytest.raises(Unavailable):
        store.get("o/a")
