"""Graft leaves the process of a program that uses it as it was."""

import gc
import json
import sys
from pathlib import Path

import pytest
import trio

from graft.security.certs import generate_dev_certificates
from graft.security.tls import ServerSecurity
from graft.testing import simulate
from tests.support.servers import open_engine, open_services


@pytest.mark.slow
async def test_the_client_the_library_the_language_and_the_plugin_patch_nothing(tmp_path):
    certificates = generate_dev_certificates(tmp_path / "certs", "demo", ["a"])
    security, files = ServerSecurity(certificates.members["a"], "demo"), certificates.clients["operator"]
    (directory := tmp_path / "program").mkdir()
    program = [sys.executable, "-P", Path(__file__).with_name("untouched_process.py")]
    async with open_engine(tmp_path) as engine, open_services(engine, security=security) as address:
        command = [*program, address, files.certificate, files.key, files.authority]
        process = await trio.run_process(command, cwd=directory, capture_stdout=True, capture_stderr=True, check=False)
    assert process.returncode == 0, process.stderr.decode()
    assert json.loads(process.stdout) == {"changes": [], "last finder": "AliasImporter"}


def test_a_simulation_leaves_the_garbage_collector_of_the_test_runner_alone(tmp_path):
    (flow := tmp_path / "flow.toml").write_text("graft = 1\nnodes.a.run = 'true'")
    results, thresholds = [], gc.get_threshold()
    gc.set_threshold(777, 7, 7)
    try:
        simulate(flow, seeds=1)(lambda *args, **kwargs: results.append(gc.get_threshold()))()
    finally:
        gc.set_threshold(*thresholds)
    assert results == [(777, 7, 7)]
