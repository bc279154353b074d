from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest

from graft.security.certs import DevCertificates, generate_dev_certificates
from tests.support.steady_clock import steady_clock  # noqa: F401


@pytest.fixture(scope="session")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> DevCertificates:
    """Generate certificates for members a, b and c of cluster `demo`."""
    return generate_dev_certificates(tmp_path_factory.mktemp("certificates"), "demo", ["a", "b", "c"])


@pytest.fixture
def closed_address() -> Iterator[str]:
    """Yield an address that refuses connections, and that no other process can take."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"
