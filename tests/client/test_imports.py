"""The client does not import server code."""

from __future__ import annotations

import subprocess
import sys

OF_MEMBERS = ("graft.engine.driver", "graft.member.cluster", "graft.member.server", "graft.raft.driver", "graft_dsl")


def test_using_the_client_imports_no_server_code(tmp_path) -> None:
    program = f"""
import sys, trio, graft

async def main():
    async with graft.Client("unix:{tmp_path}/missing", patience_seconds=0) as client:
        try:
            await client.status()
        except graft.errors.Unreachable:
            print(*[name for name in sys.modules if name.startswith({OF_MEMBERS})])

import graft.errors
trio.run(main)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout, done.stderr) == (0, "\n", "")
