"""A running member keeps its TLS files when they are replaced with ones that it cannot use."""

from __future__ import annotations

import shutil
from datetime import UTC, datetime, timedelta

import pytest

from tests.member.server.harness import NAME, Field, lazy_hosts  # noqa: F401
from tests.member.server.test_endpoints import get, numbers
from tests.security.test_reloading import EXPIRED
from tests.security.test_revocation import Authority

pytestmark = pytest.mark.skipif(not shutil.which("openssl"), reason="needs the openssl command")

EXPIRY = "graft_certificate_expires_timestamp_seconds"
REJECTED = "graft_revocation_list_rejected"


def in_days(days):
    return f"{datetime.now(UTC) + timedelta(days=days):%Y%m%d%H%M%SZ}"


async def test_member_keeps_an_expiring_list_when_an_expired_one_replaces_it(tmp_path):
    field = Field(tmp_path, "a")
    shutil.rmtree(tmp_path / "certs")
    ca = Authority(tmp_path / "certs", NAME)
    ca.publish("-crl_lastupdate", in_days(-29), "-crl_nextupdate", in_days(1))
    settings = {"security.crl_file": str(ca.crl), "observability.http_listen": "127.0.0.1:0"}
    async with field.together("a", **settings) as members:
        member = members["a"]
        member.server._security.contexts.check_seconds = 0

        async def read_metrics():
            return numbers((await get(member.http_addresses[0], "/metrics"))[1])

        before = await read_metrics()
        ca.publish(*EXPIRED)
        async with field.client() as client:
            rejection, expiry = (await client.status()).warnings
        assert "CRL has expired" in rejection
        assert "revocations are not in force" in rejection
        assert f"the revocation list {ca.crl} expires at" in expiry
        after = await read_metrics()
        assert (before[REJECTED], after[REJECTED]) == (0, 1)
        assert after[EXPIRY] == before[EXPIRY]

        ca.publish()
        assert member.warnings() == ()
        assert (await read_metrics())[REJECTED] == 0
