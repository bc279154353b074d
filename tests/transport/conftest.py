from __future__ import annotations

import inspect
import socket
import threading
from collections.abc import Iterator
from functools import wraps

import pytest
import trio

from graft.security.certs import DevCertificates, generate_dev_certificates
from tests.support.steady_clock import steady_clock  # noqa: F401

HANG_SECONDS = 120


@pytest.fixture(autouse=True)
def fail_instead_of_hanging(request: pytest.FixtureRequest) -> None:
    """Cancel an async test that waits for a frame that never comes. The limit is in real time, since clocks vary."""
    test = request.node.obj
    if not inspect.iscoroutinefunction(test) or request.node.get_closest_marker("release"):
        return

    @wraps(test)
    async def limited(**arguments):
        scope = trio.CancelScope()
        timer = threading.Timer(HANG_SECONDS, trio.lowlevel.current_trio_token().run_sync_soon, [scope.cancel])
        timer.start()
        try:
            with scope:
                await test(**arguments)
        finally:
            timer.cancel()
            timer.join()
        assert not scope.cancelled_caught, f"the test was still waiting after {HANG_SECONDS} s"

    request.node.obj = limited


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
