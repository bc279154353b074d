from __future__ import annotations

import os
import ssl
from collections.abc import AsyncIterator
from functools import cache
from pathlib import Path

import httpx2
import pytest
from httpx2 import create_ssl_context
from trio.testing import MockClock

from graft.worker.hosts.pool import open_hosted_worker
from graft.worker.settings import HostSettings, WorkerSettings
from graft.worker.worker import open_worker
from tests.support.attempts import Bench
from tests.worker.limits import MEMBER_LIMITS, WORKER_LIMITS, host_arguments


@pytest.fixture
def place(request: pytest.FixtureRequest) -> str:
    """Return where attempts run: `here`, or also `hosted` for tests marked `everywhere`."""
    return str(getattr(request, "param", "here"))


@pytest.fixture
def grace_ms() -> int:
    """Return the grace period between SIGTERM and SIGKILL. A test that must not exceed it uses `long_grace`."""
    return 100


@pytest.fixture
def limits() -> dict[str, float]:
    """Return the constants that the test sets through `with_limits`."""
    return {}


@pytest.fixture(autouse=True)
def _set_limits(monkeypatch: pytest.MonkeyPatch, limits: dict[str, float]) -> None:
    # Member limits come first, so that no module is imported, and derives a constant, while another is patched.
    for name, seconds in (MEMBER_LIMITS | WORKER_LIMITS | limits).items():
        monkeypatch.setattr(name, seconds)


@cache
def _ssl_context(*_: str | None) -> ssl.SSLContext:
    return create_ssl_context()


@pytest.fixture(autouse=True)
def _share_certificates(monkeypatch: pytest.MonkeyPatch) -> None:
    """Load each set of CA certificates once, since that costs more than the rest of an HTTP test."""
    variables = ("SSL_CERT_FILE", "SSL_CERT_DIR")
    monkeypatch.setattr(httpx2, "create_ssl_context", lambda: _ssl_context(*map(os.getenv, variables)))


@pytest.fixture
def clock() -> MockClock:
    """Return a clock that runs in real time, and that `advance` can move forward."""
    return MockClock(rate=1)


@pytest.fixture
def _patch_hosts(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, limits: dict[str, float]) -> None:
    monkeypatch.setattr("graft.worker.hosts.pool.ARGUMENTS", host_arguments(limits, "clock" in request.fixturenames))


@pytest.fixture
async def bench(tmp_path: Path, place: str, grace_ms: int, _patch_hosts: None) -> AsyncIterator[Bench]:
    """Open a worker with logs in `logs`, stored files in `files` and the flow in `flow`."""
    base = tmp_path / "flow"
    base.mkdir()
    settings = WorkerSettings(tmp_path / "logs", tmp_path / "files", stop_grace_ms=grace_ms)
    if place == "here":
        async with open_worker(settings) as worker:
            yield Bench(worker, base)
    else:
        async with open_hosted_worker(HostSettings(settings, hosts=1)) as hosted:
            yield Bench(hosted, base)
