"""A released client, which does not know references, reads large values from a current server."""

import json
import subprocess

import pytest

from tests.support.background import background_server

pytestmark = pytest.mark.slow

FLOW = """
params.size.type = "int"
outputs.text = "${ make.out }"
nodes.make = { python = "long_text:make", with.size = "${ params.size }" }
"""


def test_released_client_gets_the_value_or_an_error(second, tmp_path):
    (base := tmp_path / "flow").mkdir()
    (base / "flow.toml").write_text(FLOW)
    (base / "long_text.py").write_text("def make(size): return 'x' * size")
    with background_server(tmp_path / "server") as address:

        def released(*arguments):
            command = [*second, *arguments, "--server", address]
            return subprocess.run(command, cwd=base, capture_output=True, text=True, check=False)

        done = released("run", "flow.toml", "--size", "2000000", "--id", "a")
        assert done.returncode == 0, done.stderr
        assert len(json.loads(done.stdout)["text"]) == 2_000_000
        assert released("show", "a", "make", "--json").stdout.count("x") >= 2_000_000
        assert "too large for this client" in released("run", "flow.toml", "--size", "20000000").stderr
