"""Requests, limits and ownership of object storage. S3 is moto on loopback, always with explicit credentials."""

import math
import time
from hashlib import sha256

import pytest
from werkzeug.serving import WSGIRequestHandler

from graft import errors
from graft.storage.blobs import MemoryBlobs
from graft.storage.blobs.objects import PART_BYTES, aws_credentials, open_objects
from tests.support.s3 import s3_bucket


@pytest.fixture(scope="module")
def bucket():
    with s3_bucket("requests") as location:
        yield location


@pytest.fixture
def requests(monkeypatch):
    seen, run = [], WSGIRequestHandler.run_wsgi

    def record(handler):
        seen.append(f"{handler.command} {handler.path}")
        run(handler)

    monkeypatch.setattr(WSGIRequestHandler, "run_wsgi", record)
    return seen


@pytest.mark.slow
def test_a_small_file_takes_one_request(bucket, requests):
    open_objects(bucket).put([b"x"])
    assert len(requests) == 1


@pytest.mark.slow
def test_holding_files_does_not_list_the_whole_prefix(bucket, requests):
    hashes = [sha256(bytes(size)).hexdigest() for size in range(17)]
    assert open_objects(bucket).hold(hashes, 0) == hashes
    assert all(any(digest in request for digest in hashes) for request in requests)


@pytest.mark.slow
def test_parts_grow_with_the_file(bucket, requests, monkeypatch):
    monkeypatch.setattr("graft.storage.blobs.objects.MAX_PARTS", 2)
    content, local, remote = bytes(2 * PART_BYTES + 1), MemoryBlobs(), open_objects(bucket)
    digest = local.put([content]).sha256
    remote.upload(local, digest)
    assert sum("partNumber" in request for request in requests) == 2
    assert b"".join(remote.read(digest)) == content


@pytest.mark.slow
def test_a_plain_http_endpoint_works_unless_it_is_forbidden(bucket, monkeypatch):
    monkeypatch.delenv("AWS_ALLOW_HTTP")
    assert open_objects(bucket).put([b"x"]).size == 1
    monkeypatch.setenv("AWS_ALLOW_HTTP", "false")
    with pytest.raises(errors.StorageError, match="AWS_ALLOW_HTTP"):
        open_objects(bucket).put([b"x"])


@pytest.mark.slow
def test_client_options_from_the_environment_apply(bucket, monkeypatch):
    agents, run = [], WSGIRequestHandler.run_wsgi
    monkeypatch.setattr(WSGIRequestHandler, "run_wsgi", lambda h: (agents.append(h.headers["User-Agent"]), run(h)))
    monkeypatch.setenv("AWS_USER_AGENT", "custom")
    open_objects(bucket).put([b"x"])
    assert set(agents) == {"custom"}


@pytest.mark.slow
def test_a_missing_bucket_is_a_permanent_error(bucket):
    with pytest.raises(errors.StorageError, match="NoSuchBucket") as raised:
        open_objects(bucket.replace("requests", "missing")).claim("a")
    assert type(raised.value).__name__ == "PermanentStorageError"


@pytest.mark.parametrize("text", ["", "[other]\naws_access_key_id = a\n", "[default]\nregion = x\n"])
def test_a_credentials_file_without_default_keys_is_skipped(tmp_path, text):
    """No store is opened here: without credentials it would contact the instance metadata service."""
    (tmp_path / "credentials").write_text(text)
    environment = {"AWS_SHARED_CREDENTIALS_FILE": str(tmp_path / "credentials"), "AWS_CONFIG_FILE": str(tmp_path)}
    assert aws_credentials(environment) is None
    with pytest.raises(errors.UsageError, match="profile default"):
        aws_credentials(environment | {"AWS_PROFILE": "default"})


def test_removal_leaves_no_empty_directory(tmp_path):
    blobs = open_objects(str(tmp_path), min_age_seconds=-60)
    assert blobs.remove([blobs.put([b"x"]).sha256], math.inf) == 1
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("is_claimed", [True, False])
def test_a_former_owner_removes_nothing(tmp_path, is_claimed):
    old, new = (open_objects(str(tmp_path), min_age_seconds=-60) for _ in range(2))
    old.claim("old")
    (tmp_path / "owner").unlink()
    if is_claimed:
        new.claim("new")
    digest = new.put([b"x"]).sha256
    with pytest.raises(errors.StorageError, match="no longer belongs"):
        old.remove([digest], time.time() + 60)
    assert new.has(digest)
