"""Released versions of Graft: their stored fixtures, their code, and clusters that mix them with this tree."""

import io
import json
import os
import subprocess
import sys
import tarfile
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.chaos.fleet import ROOT, Fleet

FIRST = "3d910dd"
SECOND = "90d14b7c"
THIRD = "316e125c"  # 0.2.0
FOURTH = "9f098a2d"  # 0.3.0
PREVIOUS = "6d3bb0f9"  # 0.4.0
RELEASES = (FIRST, SECOND, THIRD, FOURTH, PREVIOUS)
ENCRYPTED = f"{THIRD}-encrypted"
STORED = (*RELEASES, ENCRYPTED)  # the fixtures of stored data
KEY_VARIABLE, KEY = "GRAFT_ENCRYPTION__KEY", "the-master-key-of-the-encrypted-fixture"
FIXTURES = Path(__file__).parent / "fixtures"


def extract(archive, directory):
    archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Python has filters from 3.11.4.
    archive.extractall(directory)


def unpack_fixture(release, directory):
    """Unpack the archive that `make_fixture` wrote, and return the release's own output for each command line."""
    with tarfile.open(FIXTURES / f"{release}.tar.xz") as archive:
        extract(archive, directory)
    return json.loads((directory / "outputs.json").read_text())


def check_out(release, directory):
    """Extract a release from the git history, and return the command that runs it with the installed dependencies."""
    if not hasattr(os, "pidfd_open"):
        pytest.skip(f"release {release} needs os.pidfd_open, which this Python lacks")
    try:
        subprocess.run(["git", "-C", ROOT, "cat-file", "-e", release], capture_output=True, check=True)
    except (FileNotFoundError, subprocess.CalledProcessError):
        pytest.skip(f"needs the git history, to extract release {release}")
    code = subprocess.check_output(["git", "-C", ROOT, "archive", release, "graft", "dsl"])
    with tarfile.open(fileobj=io.BytesIO(code)) as archive:
        extract(archive, directory)
    return ["env", f"PYTHONPATH={directory}:{directory / 'dsl'}", sys.executable, "-P", "-m", "graft"]


class MixedFleet(Fleet):
    """A fleet whose members can run other versions of Graft."""

    _program = None

    def start(self, id, program=None):
        """Start a member with the command `program`, by default with the code of this tree."""
        self._program = program
        super().start(id)

    async def status(self, id, seconds=2.0):
        """Return None while the member applies entries: the releases may then report the hash of a later index."""
        before, after = await super().status(id, seconds), await super().status(id, seconds)
        return before if before and after and before.applied == after.applied else None

    def _command(self, process):
        command = super()._command(process)
        return command if self._program is None else [*self._program, *command[command.index("serve") :]]


@asynccontextmanager
async def open_mixed_fleet(base, founders="abc", settings=()):
    """Yield a plaintext fleet with no member started yet."""
    fleet = MixedFleet(base, founders, dict(settings), None, True)
    try:
        for member in founders:
            await fleet.add(member)
        yield fleet
    finally:
        fleet.close()
        for member in fleet.processes:
            print(f"--- log of {member} ---\n{fleet.tail(member, 30)}", file=sys.stderr)
