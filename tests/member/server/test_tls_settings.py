"""A member's cipher suites and HTTPS listeners."""

from __future__ import annotations

import logging
import ssl

import httpx2
import pytest

from graft.errors import GraftError, UsageError
from graft.member.server.configuration import tls_files
from graft.observability.logs import LIBRARY_LEVELS
from graft.security.certificate_check import check_certificate
from graft.security.tls import ServerSecurity
from graft.transport.channel import open_channel
from graft.transport.server import open_server
from graft.use_cases.cluster import checks
from graft.use_cases.connections.location import Location
from tests.member.server.harness import Field, lazy_hosts  # noqa: F401
from tests.support.services import make_services
from tests.transport.test_security import call

TLS_1_2 = {"security.tls_min_version": "1.2", "security.tls_max_version": "1.2"}
CIPHERS = {"security.ciphers": "ECDHE+AES256+AESGCM"}


@pytest.fixture
def field(tmp_path):
    return Field(tmp_path, ["a"])


async def test_commands_reach_a_member_that_enforces_ciphers(field):
    security = ServerSecurity(tls_files(field.settings("a", ["a"], **TLS_1_2, **CIPHERS)))
    async with open_server(make_services(), listen=["127.0.0.1:0"], security=security) as server:
        paths = map(str, (field.files.authority, field.files.certificate, field.files.key))
        location = Location("", tuple(server.addresses), *paths)
        async with open_channel(server.addresses[0], security=location.load_security()) as channel:
            await call(channel, "Workflows/Get")


@pytest.mark.parametrize("ciphers", ["TLS_AES_256_GCM_SHA384", "ECDHE-RSA-AES256-GCM-SHA384"])
def test_unusable_ciphers_are_a_usage_error(field, ciphers):
    settings = field.settings("a", ["a"], **TLS_1_2, **{"security.ciphers": ciphers})
    with pytest.raises(UsageError, match=r"security\.ciphers"):
        check_certificate(tls_files(settings), "", "")


def test_ciphers_under_tls_1_3_get_a_warning(field):
    assert "no effect" in next(checks.tls_warnings(field.settings("a", ["a"], **CIPHERS)))
    assert not list(checks.tls_warnings(field.settings("a", ["a"], **TLS_1_2, **CIPHERS)))


async def test_metrics_and_webhooks_use_https(field):
    settings = {"observability.http_listen": "127.0.0.1:0", "webhooks.listen": "127.0.0.1:0"}
    for section in ("observability", "webhooks"):
        settings |= {key.replace("security", section): file for key, file in field.certificate_of("a").items()}
    async with (
        field.open("a", ["a"], **settings, **{"security.secrets_key": "k" * 32}) as serving,
        httpx2.AsyncClient(
            verify=ssl.create_default_context(cafile=field.files.authority), trust_env=False, timeout=60
        ) as client,
    ):
        assert "graft_info" in (await client.get(f"https://{serving.http_addresses[0]}/metrics")).text
        url = serving.member.runs.address_of("run", "step")
        assert url.startswith("https://")
        assert (await client.get(url)).status_code == 405


@pytest.mark.parametrize("section", ["observability", "webhooks"])
def test_https_certificate_needs_its_key(field, section):
    with pytest.raises(GraftError, match=rf"{section}\.key_file"):
        field.settings("a", ["a"], **{f"{section}.cert_file": "a.crt"})


def test_requested_urls_are_not_logged(caplog):
    for name, level in LIBRARY_LEVELS.items():
        caplog.set_level(level, name)
    caplog.set_level(logging.DEBUG)
    with httpx2.Client(transport=httpx2.MockTransport(lambda request: httpx2.Response(200))) as client:
        client.get("http://ada:secret@localhost/graft.toml?token=secret")
    assert "secret" not in caplog.text
