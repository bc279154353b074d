"""A member in this process with mTLS, the HTTP API, and client certificates for three namespaces."""

import os
from contextlib import asynccontextmanager

import httpx2

from graft.client import Client
from graft.member.server.process import open_member_process
from graft.security.certs import generate_dev_certificates
from graft.security.tls import ClientSecurity
from graft.web.member import open_member_web
from tests.member.server.harness import NAME, Field


class Teams:
    def __init__(self, field):
        pki = generate_dev_certificates(field.base / "certs", NAME, [], namespaces=["red", "blue", "default"])
        self._clients, self.address, self.audited = pki.clients, field.address["a"], field.audited
        (self._url,) = (line.split()[-1] for line in field.lines if "serves the web UI" in line)

    def security(self, certificate):
        return ClientSecurity(self._clients[certificate], NAME)

    def client(self, certificate, namespace="default", **options):
        return Client(
            self.address, security=self.security(certificate), namespace=namespace, call_seconds=60, **options
        )

    def http(self, secret):
        headers = {"Authorization": f"Bearer {secret}"}
        return httpx2.AsyncClient(base_url=f"{self._url}/api/v1", headers=headers, timeout=60, trust_env=False)


@asynccontextmanager
async def open_teams(directory, **more):
    field = Field(directory, ["a"])
    flags = {"web.listen": "127.0.0.1:0", "engine.lease": "60s", "resources.worker_user": str(os.geteuid())}
    settings = field.settings("a", ["a"], **flags | more)
    async with open_member_process(
        settings, peers=list, log=field.log, audit=field.audited.append, web=open_member_web
    ):
        yield Teams(field)
