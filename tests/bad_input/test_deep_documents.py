"""Deeply nested documents are rejected like any other malformed input.

The JSON and msgpack libraries raise RecursionError for them, which is not a ValueError.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from graft.api.bundles import decode_manifest
from graft.api.runs import RunView
from graft.api.wire import unpack
from graft.engine.commands import decode_command
from graft.errors import DiscoveryError, StoreCorrupt, UsageError
from graft.lsp.frames import FrameDecoder
from graft.member.discovery import kubernetes
from graft.member.server import identity
from graft.member.server.restore import restore
from graft.platform import kubernetes_api
from graft.raft.driver.hard_state import decode_hard_state
from graft.service.maintenance.backup_format import MAGIC
from graft.storage.directory import Layout, read_format
from graft.storage.lock import read_lock_owner
from graft.transport.proto import records_pb2
from graft.use_cases.cluster import dev_cluster
from graft.use_cases.simulation.workloads import read_workload

JSON = b"[" * 30_000
MSGPACK = b"\x91" * 30_000

BYTES: dict[str, tuple[Callable[[], object], type[Exception]]] = {
    "an entry of the log": (lambda: decode_command(MSGPACK), ValueError),
    "the hard state": (lambda: decode_hard_state(MSGPACK), StoreCorrupt),
    "the files of a bundle": (lambda: decode_manifest(b'[{"more":' + JSON), UsageError),
    "the params in a reply": (lambda: unpack(RunView, records_pb2.RunView(params=JSON)), ValueError),
    "an answer of Kubernetes": (lambda: kubernetes._parse_object(JSON), DiscoveryError),
    "a message of an editor": (lambda: list(FrameDecoder().feed(b"Content-Length: 30000\r\n\r\n" + JSON)), UsageError),
}
FILES: dict[str, tuple[bytes, Callable[[Path], object], type[Exception]]] = {
    identity.FILE: (JSON, lambda file: identity.load_identity(file.parent), StoreCorrupt),
    dev_cluster.FILE: (JSON, lambda file: dev_cluster.load_layout(file.parent, 3), UsageError),
    "format": (JSON, lambda file: read_format(Layout(file.parent)), StoreCorrupt),
    "workload": (JSON, lambda file: read_workload(str(file)), UsageError),
    "backup": (MAGIC + JSON, lambda file: restore(file, file.with_name("restored")), StoreCorrupt),
}


@pytest.mark.parametrize("name", BYTES)
def test_deeply_nested_bytes_are_rejected(name: str) -> None:
    read, error = BYTES[name]
    with pytest.raises(error):
        read()


@pytest.mark.parametrize("name", FILES)
def test_deeply_nested_file_is_rejected(tmp_path: Path, name: str) -> None:
    content, read, error = FILES[name]
    (tmp_path / name).write_bytes(content)
    with pytest.raises(error):
        read(tmp_path / name)


def test_deeply_nested_lock_file_has_no_owner(tmp_path: Path) -> None:
    (tmp_path / "lock").write_bytes(JSON)
    assert read_lock_owner(tmp_path / "lock") is None


def test_deeply_nested_kubernetes_error_is_truncated() -> None:
    assert kubernetes_api.error_message(JSON) == "[" * 200
