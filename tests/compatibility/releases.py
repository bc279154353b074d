"""Released versions of Graft: their stored fixtures, their code, and clusters that mix them with this tree."""

import fcntl
import io
import json
import os
import shutil
import signal
import subprocess
import sys
import tarfile
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import pytest
import trio

from tests.chaos.fleet import ROOT, Fleet
from tests.support.forking.client import FORK_VARIABLE

V0_1_0_FORMAT_1 = "3d910dd"
V0_1_0 = "90d14b7c"
V0_2_0 = "316e125c"
V0_3_0 = "9f098a2d"
V0_4_0 = "6d3bb0f9"
V0_5_0 = "8164c4e3b"
V0_6_0 = "fc98bd98e"
V0_7_0 = "08f1d27e1"
V0_8_0 = "71d55a62d"
V0_9_0 = "48bfe44c6"
V0_10_0 = "1c9c5a190"
RELEASES = (V0_1_0_FORMAT_1, V0_1_0, V0_2_0, V0_3_0, V0_4_0, V0_5_0, V0_6_0, V0_7_0, V0_8_0, V0_9_0, V0_10_0)
PREVIOUS = RELEASES[-1]
UNSUPPORTED = RELEASES[-2]  # the newest release that this tree does not talk to
VERSIONS = {release: f"0.{minor}.0" for minor, release in enumerate(RELEASES[2:], 2)}
CLUSTER_VERSIONS = {release: version for version, release in enumerate(RELEASES[1:], 10)}
# This is `app_wire.VERSION` in the previous release, because only a freeze records a version.
PREVIOUS_PROTOCOL = max(int(file.stem) for file in Path(__file__).with_name("protocol").glob("*.txt"))
ENCRYPTED = f"{V0_2_0}-encrypted"
STORED = (*RELEASES, ENCRYPTED)  # the fixtures of stored data
KEY_VARIABLE, KEY = "GRAFT_ENCRYPTION__KEY", "the-master-key-of-the-encrypted-fixture"
FIXTURES = Path(__file__).parent / "fixtures"


def releases_since(oldest):
    """Return a release and all later ones, the newest first."""
    return list(reversed(RELEASES[RELEASES.index(oldest) :]))


def extract(archive, directory):
    archive.extraction_filter = tarfile.data_filter
    archive.extractall(directory)


def unpack_archive(name, directory):
    with tarfile.open(FIXTURES / f"{name}.tar.xz") as archive:
        extract(archive, directory)


def unpack_fixture(release, directory):
    """Unpack the archive that `make_fixture` wrote, and return the release's own output for each command line."""
    unpack_archive(release, directory)
    return json.loads((directory / "outputs.json").read_text())


@contextmanager
def claim_directory(directory):
    """Create a directory with a fixed path for the block, after waiting for any other process that uses it."""
    lock = os.open(directory.with_suffix(".lock"), os.O_RDONLY | os.O_CREAT, 0o644)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        _remove_directory(directory)
        directory.mkdir(mode=0o700)
        try:
            yield
        finally:
            _remove_directory(directory)
    finally:
        os.close(lock)


def _remove_directory(directory):
    for path, _, _ in os.walk(directory):
        os.chmod(path, 0o700)  # A shared workspace is read-only.
    shutil.rmtree(directory, ignore_errors=True)


def check_out(release, directory, paths=("graft", "dsl")):
    """Extract a release from the git history, and return the command that runs it with the installed dependencies."""
    if release in RELEASES[: RELEASES.index(V0_8_0)] and not hasattr(os, "pidfd_open"):
        pytest.skip(f"release {release} needs os.pidfd_open, which this Python lacks")
    try:
        subprocess.run(["git", "-C", ROOT, "cat-file", "-e", release], capture_output=True, check=True)
    except FileNotFoundError, subprocess.CalledProcessError:
        pytest.skip(f"needs the git history, to extract release {release}")
    code = subprocess.check_output(["git", "-C", ROOT, "archive", release, *paths])
    with tarfile.open(fileobj=io.BytesIO(code)) as archive:
        extract(archive, directory)
    return _program_in(directory)


def check_out_once(release, cache):
    """Return the same as `check_out`, but extract the release only if no process has put it in `cache` yet."""
    directory = cache / release
    cache.mkdir(exist_ok=True)
    with open(cache / f"{release}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            partial = cache / f"{release}.partial"
            check_out(release, partial)
            _protect_removals(partial / "graft")
            partial.rename(directory)
    return _program_in(directory)


def _protect_removals(package):
    """Backport `os_functions`. Without it, a release up to 0.9.0 can crash on exit, depending on timing."""
    shutil.copy(ROOT / "graft/platform/os_functions.py", package / "_backport.py")
    with open(package / "__init__.py", "a") as file:
        file.write("\nfrom graft._backport import pin_for_shutil\npin_for_shutil()\n")


def _program_in(directory):
    # A release rejects a setting that it does not know.
    variables = ["-u", "GRAFT_STORAGE__SYNC_STEPS", f"PYTHONPATH={directory}:{directory / 'dsl'}"]
    return ["env", *variables, sys.executable, "-P", "-m", "graft"]


@asynccontextmanager
async def open_command_line(program):
    """Yield an async function that runs a release's command line, one command at a time, and returns its output.

    The release is imported before this yields, unless forking is off.
    """

    async def run_in_new_interpreter(*arguments):
        return (await trio.run_process([*program, *arguments], capture_stdout=True)).stdout.decode()

    async def run_in_fork(*arguments):
        print(json.dumps(list(map(str, arguments))), file=server.stdin, flush=True)
        code, output = json.loads(await read_line())
        assert code == 0, output
        return output

    async def read_line():
        return await trio.to_thread.run_sync(server.stdout.readline, abandon_on_cancel=True)

    if os.environ.get(FORK_VARIABLE) == "0":
        yield run_in_new_interpreter
        return
    command = [*program[: program.index("-m")], Path(__file__).with_name("forking_cli.py")]
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "start_new_session": True}
    with subprocess.Popen(command, **options) as server:  # noqa: ASYNC220
        try:
            assert await read_line() == "ready\n"
            yield run_in_fork
        finally:
            os.killpg(server.pid, signal.SIGKILL)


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
