"""A member reads and writes a run's copy only as its steps could, and keeps their unrecorded changes."""

import io
import os
import time

import pytest

from graft.dispatch.carried_files.trees import Tree
from graft.service.carried_files import journal
from graft.service.carried_files.journal import Change, Pending
from graft.storage.blobs import BlobDirectory
from graft.worker.logs.redaction import Redactor


@pytest.fixture
def copy(tmp_path):
    (tmp_path / "copy").mkdir()
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/x").write_text("private")
    return tmp_path / "copy"


def tree_of(copy, uid=None):
    return Tree({b".": bytes(copy)}, (os.geteuid() if uid is None else uid, os.getegid()))


def apply(copy, change, busy_since_ns):
    blobs = BlobDirectory(copy.parent / "files")
    return tree_of(copy).apply([Pending(change, blobs.put([b"new"]).sha256, ())], {}, busy_since_ns, blobs)[1]


@pytest.mark.parametrize("kind", ["file", "deleted", "directory"])
def test_no_change_is_applied_through_a_link(copy, kind):
    (copy / "out").symlink_to("../outside")
    apply(copy, Change(b"./out/x", kind, mode=0o644, size=3), time.time_ns())
    assert (copy.parent / "outside/x").read_text() == "private"


def test_a_file_that_has_become_a_link_is_not_read(copy):
    (copy / "out").mkdir()
    (copy / "out/x").write_text("harmless")
    tree = tree_of(copy)
    files = [change for change in tree.describe({}, tree.scan()) if change.kind == "file"]
    (copy / "out").rename(copy / "old")
    (copy / "out").symlink_to("../outside")
    tree.pack(files, pack := io.BytesIO(), 1000, Redactor([]))
    assert (pack.getvalue(), files[0].problem) == (b"", journal.NOT_STORED)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory away")
def test_a_hard_link_to_the_file_of_another_user_is_not_read(copy):
    os.chown(copy, 12345, -1)
    os.link(copy.parent / "outside/x", copy / "x")
    tree = tree_of(copy, 12345)
    tree.pack(files := tree.describe({}, tree.scan()), pack := io.BytesIO(), 1000, Redactor([]))
    assert (pack.getvalue(), files[0].problem) == (b"", journal.NOT_STORED)


@pytest.mark.parametrize(("is_running", "content"), [(True, "unrecorded"), (False, "new")])
def test_only_the_leftover_of_a_lost_attempt_is_replaced(copy, is_running, content):
    (copy / "x").write_text("unrecorded")
    busy_since_ns = (copy / "x").stat().st_ctime_ns + (not is_running)
    failures = apply(copy, Change(b"./x", "file", mode=0o644, size=3), busy_since_ns)
    assert ((copy / "x").read_text(), bool(failures)) == (content, is_running)
