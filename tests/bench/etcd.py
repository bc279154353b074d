"""A three-member loopback etcd cluster with fsync, driven by h2load for comparison.

h2load (Debian's `nghttp2-client`) is a native HTTP/2 load generator. Each request is a gRPC `KV/Put`, sent as a
length-prefixed protobuf message. h2load ignores the gRPC status, so the revision count verifies that all puts
succeeded. etcd runs without client or peer TLS.
"""

from __future__ import annotations

import json
import re
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

TOOLS: Final = ("etcd", "etcdctl", "h2load")
READY_SECONDS: Final = 30.0


def missing() -> list[str]:
    return [tool for tool in TOOLS if shutil.which(tool) is None]


@contextmanager
def open_etcd(directory: Path) -> Iterator[tuple[str, str]]:
    """Start three members in `directory`, and yield the client addresses of the leader and a follower."""
    base = Path(tempfile.mkdtemp(prefix="etcd-", dir=directory))
    ports = _free_ports(6)
    clients = [f"http://127.0.0.1:{port}" for port in ports[:3]]
    peers = [f"http://127.0.0.1:{port}" for port in ports[3:]]
    initial = ",".join(f"m{i}={peer}" for i, peer in enumerate(peers))
    children = []
    try:
        for i in range(3):
            words = ["etcd", "--name", f"m{i}", "--data-dir", str(base / f"m{i}"), "--log-level", "error"]
            words += ["--listen-client-urls", clients[i], "--advertise-client-urls", clients[i]]
            words += ["--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i]]
            words += ["--initial-cluster", initial, "--initial-cluster-state", "new"]
            with open(base / f"m{i}.log", "wb") as log:
                children.append(subprocess.Popen(words, stdout=log, stderr=log))
        leader = _leader(clients)
        yield leader, next(client for client in clients if client != leader)
    finally:
        for child in children:
            child.kill()
            child.wait()


def put(address: str, directory: Path, count: int, in_flight: int, size: int) -> float:
    """Return the seconds taken by `count` puts of `size` bytes."""
    message = _field(1, b"key") + _field(2, b"x" * size)
    body = directory / "put"
    body.write_bytes(b"\0" + len(message).to_bytes(4, "big") + message)
    before = _status(address)["header"]["revision"]
    connections = min(in_flight, 4)
    words = ["h2load", "-n", str(count), "-c", str(connections), "-m", str(in_flight // connections), "-d", str(body)]
    words += ["-H", "content-type: application/grpc", "-H", "te: trailers", f"{address}/etcdserverpb.KV/Put"]
    text = subprocess.run(words, check=True, capture_output=True, text=True).stdout
    taken = _status(address)["header"]["revision"] - before
    assert taken == count, f"etcd took {taken} of {count} puts:\n{text}"
    finished = re.search(r"finished in ([\d.]+)(us|ms|s),", text)
    assert finished, text
    return float(finished[1]) * {"us": 1e-6, "ms": 1e-3, "s": 1.0}[finished[2]]


def _field(number: int, data: bytes) -> bytes:
    length, encoded = len(data), bytearray()
    while length > 0x7F:
        encoded.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([number << 3 | 2, *encoded, length]) + data


def _status(address: str) -> dict[str, dict[str, int]]:
    words = ["etcdctl", "--endpoints", address, "endpoint", "status", "-w", "json"]
    result = subprocess.run(words, check=True, capture_output=True, env={"ETCDCTL_API": "3", "PATH": "/usr/bin:/bin"})
    status: dict[str, dict[str, int]] = json.loads(result.stdout)[0]["Status"]
    return status


def _leader(clients: list[str]) -> str:
    give_up_at = time.monotonic() + READY_SECONDS
    while True:
        try:
            statuses = {address: _status(address) for address in clients}
            for address, status in statuses.items():
                if status["leader"] == status["header"]["member_id"]:
                    return address
        except subprocess.CalledProcessError, KeyError:
            pass
        if time.monotonic() > give_up_at:
            raise TimeoutError(f"etcd has no leader after {READY_SECONDS:g} s; see its logs")
        time.sleep(0.2)


def _free_ports(count: int) -> list[int]:
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports: list[int] = [listener.getsockname()[1] for listener in sockets]
    for sock in sockets:
        sock.close()
    return ports
