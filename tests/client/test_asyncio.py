"""The client under asyncio."""

import sys
from pathlib import Path

import trio

from graft.security.certs import generate_dev_certificates
from graft.security.tls import ServerSecurity
from tests.support.servers import open_engine, open_services


async def test_an_asyncio_application_uses_the_client_over_tls(tmp_path):
    certificates = generate_dev_certificates(tmp_path / "certs", "demo", ["a"])
    security, files = ServerSecurity(certificates.members["a"], "demo"), certificates.clients["operator"]
    program = [
        sys.executable,
        "-Wdefault::ResourceWarning",
        "-Wignore::DeprecationWarning",
        Path(__file__).with_name("asyncio_caller.py"),
    ]
    async with open_engine(tmp_path) as engine, open_services(engine, security=security) as address:
        command = [*program, address, files.certificate, files.key, files.authority]
        process = await trio.run_process(command, cwd=tmp_path, capture_stderr=True, check=False)
    assert not process.stderr, process.stderr.decode()
    assert process.returncode == 0
