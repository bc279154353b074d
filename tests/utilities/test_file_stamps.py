"""The changes that each file stamp detects."""

import os
from pathlib import Path

from graft.utilities.file_stamps import file_stamp, regular_file_stamp, write_stamp


def test_write_stamp_ignores_metadata_but_notices_replacement(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text("old")
    before = file.stat()
    os.link(file, tmp_path / "link")
    while file.stat().st_ctime_ns == before.st_ctime_ns:
        file.chmod(0o600)
    assert file_stamp(file.stat()) != file_stamp(before)
    assert write_stamp(file.stat()) == write_stamp(before)

    file.unlink()
    file.write_text("new")
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert write_stamp(file.stat()) != write_stamp(before)


def test_regular_file_stamp_is_empty_for_a_directory(tmp_path: Path) -> None:
    status = os.stat(__file__)
    assert regular_file_stamp(status) == (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    assert regular_file_stamp(tmp_path.stat()) == ()
