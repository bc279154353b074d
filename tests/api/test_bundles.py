"""Bundle manifests, which are untrusted input."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import msgspec
import pytest

from graft.api.bundles import (
    MAX_BYTES,
    MAX_FILES,
    SCHEME,
    BundledFile,
    absolute_base,
    bundle_base,
    decode_manifest,
    encode_manifest,
    split_base,
)
from graft.api.validation import validate_base
from graft.errors import UsageError
from graft.plan.artifacts import named_hashes, stored_file, stored_hashes

HASH = "0f" * 32


def file(path: str, size: int = 1, **more: Any) -> BundledFile:
    return BundledFile(path, size, HASH, **more)


def directory(path: str, link: str = "") -> BundledFile:
    return file(path, is_directory=True, link=link)


def test_plain_files_keep_their_encoding() -> None:
    assert msgspec.json.decode(encode_manifest([file("a")])) == [stored_file("a", 1, HASH)]


def test_a_manifest_round_trips_in_canonical_order() -> None:
    files = [
        file("b/c.sh", is_program=True),
        file("a"),
        file("b/ä ö"),
        file("..."),
        directory("d"),
        directory("e", "d"),
    ]
    assert decode_manifest(encode_manifest(files)) == sorted(files, key=lambda file: file.path)
    assert encode_manifest(files) == encode_manifest(reversed(files))


def test_a_manifest_references_its_stored_files() -> None:
    data = encode_manifest([file("a"), file("b")])
    assert stored_hashes(data) == named_hashes(data) == [HASH, HASH]


@pytest.mark.parametrize(
    ("files", "reason"),
    [
        ([file("../x")], "is not a path inside the bundle"),
        ([file("a/../../x")], "is not a path inside the bundle"),
        ([file("/etc/passwd")], "is not a path inside the bundle"),
        ([file("a//b")], "is not a path inside the bundle"),
        ([file("a/./b")], "is not a path inside the bundle"),
        ([file("")], "is not a path inside the bundle"),
        ([file("a/")], "is not a path inside the bundle"),
        ([file("a\0b")], "is not a path inside the bundle"),
        ([file("x" * 256)], "is not a path inside the bundle"),
        ([file("ab/" * 400 + "c")], "is not a path inside the bundle"),
        ([file("a"), file("a")], "'a' is listed twice"),
        ([file("a/b"), file("a")], "'a' is both a file and a directory"),
        ([file("a/b/c"), file("a")], "'a' is both a file and a directory"),
        ([directory("a", ".."), file("b/c")], "the link 'a' does not point to a directory"),
        ([directory("a", "/"), file("b/c")], "the link 'a' does not point to a directory"),
        ([directory("a", "."), directory("b", "a/..")], "the link 'b' does not point to a directory"),
        ([directory("a", "."), directory("b", "a")], "the link 'b' does not point to a directory"),
        ([directory("a", "."), file("a/b")], "'a' is both a file and a directory"),
        ([file("a", link=".")], "is malformed"),
        ([file("a", -1)], "is malformed"),
        ([file("a", kept=False)], "is malformed"),
        ([BundledFile("a", 1, "../" + HASH[3:])], "is malformed"),
        ([file("a", MAX_BYTES), file("b")], "256 MiB; the limit is 256 MiB"),
        ([file(str(number), 0) for number in range(MAX_FILES + 1)], "10001 files"),
    ],
)
def test_an_unsafe_manifest_is_rejected(files: list[BundledFile], reason: str) -> None:
    with pytest.raises(UsageError, match="invalid bundle") as raised:
        decode_manifest(msgspec.json.encode(files))
    assert reason in raised.value.message


@pytest.mark.parametrize("data", [b"", b"{}", b"[1]", b'[{"path": "a"}]', b'[{"path":"\\ud800","size":1,"sha256":""}]'])
def test_a_malformed_manifest_is_rejected(data: bytes) -> None:
    with pytest.raises(UsageError, match="malformed bundle manifest"):
        decode_manifest(data)


def test_the_directory_of_a_run_names_its_bundle() -> None:
    assert split_base(bundle_base(HASH)) == (HASH, "")
    assert split_base(bundle_base(HASH, "flows/daily")) == (HASH, "flows/daily")
    assert split_base("/srv/flows") is None
    assert split_base("bundle:of-mine") is None


def test_a_directory_stays_in_its_bundle() -> None:
    with pytest.raises(UsageError, match="points outside the bundle"):
        validate_base(bundle_base(HASH, "../../etc"))


@pytest.mark.parametrize("before", ["./", ".//"])
def test_normalization_does_not_turn_a_path_into_a_bundle(before: str) -> None:
    """Such a path would bypass the check that it stays inside the bundle."""
    base = validate_base(before + bundle_base(HASH, "../../etc"))
    assert absolute_base(base) == f"{Path.cwd()}/{SCHEME}{HASH}/../../etc"


def test_a_relative_base_resolves_against_the_working_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for here in (tmp_path, tmp_path.parent):
        monkeypatch.chdir(here)
        assert absolute_base("") == str(here)
        assert absolute_base(Path("flows")) == f"{here}/flows"
        assert absolute_base("/srv//flows/") == "/srv/flows"


def test_a_non_utf8_base_is_rejected() -> None:
    with pytest.raises(UsageError, match="is not valid UTF-8"):
        absolute_base(Path(os.fsdecode(b"/home/caf\xe9")))
