"""Python and `graft` as an unprivileged user, with only the features of an earlier version of Landlock."""

import json
import os
import subprocess
import sys
import tempfile
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path

import pytest
from attrs import frozen

from graft.platform.landlock import abi_version
from tests.support.matrices import release_unless
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS

ROOT = Path(__file__).parents[3]
USER = {"user": 65534, "group": 65534, "extra_groups": []} if os.geteuid() == 0 else {}  # `nobody`

each_abi = pytest.mark.parametrize("abi", release_unless(range(2, abi_version() + 1), lambda abi: abi == 2))


@frozen
class Machine:
    """An emulated machine. `home` is the working directory, and all of it is handed to the user before a command."""

    home: Path
    abi: int
    has_seccomp: bool = True
    rejects_scopes: bool = False  # as some kernels of RHEL 9 do

    @property
    def temporary(self):
        return self.home.with_name("tmp")

    def popen(self, *arguments, env=None, **options):
        """Start Python in a new session, with text pipes for its output."""
        for path in [self.temporary, self.home, *self.home.rglob("*")] if USER else ():
            os.chown(path, USER["user"], USER["group"], follow_symlinks=False)
        kernel = {"abi": self.abi, "has_seccomp": self.has_seccomp, "rejects_scopes": self.rejects_scopes}
        variables = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.home),
            "TMPDIR": str(self.temporary),
            "PYTHONPATH": os.pathsep.join([str(Path(__file__).parent), *_import_path()]),
            "PYTHONHASHSEED": "1",
            "EMULATED_KERNEL": json.dumps(kernel),
        }
        options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | options
        command = [_interpreter(), *map(str, arguments)]
        return subprocess.Popen(
            command, cwd=self.home, env=variables | (env or {}), text=True, start_new_session=True, **USER, **options
        )

    def python(self, *arguments, env=None):
        """Run Python, and return its exit code, stdout and stderr."""
        with self.popen(*arguments, env=env) as process:
            try:
                output, errors = process.communicate(timeout=10 * DEFAULT_TIMEOUT_SECONDS)
            finally:
                process.kill()
        return process.returncode, output, errors

    def graft(self, *arguments, env=None):
        return self.python("-m", "graft", *arguments, env=env)


@contextmanager
def open_machine(abi, **features):
    """Provide a `Machine` with an empty home, or skip the test if this one cannot emulate it."""
    if abi_version() < max(abi, 2):
        pytest.skip(f"the kernel lacks Landlock {max(abi, 2)}")
    if _interpreter() is None:
        pytest.skip("needs a Python that the user `nobody` can read")
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:  # only its owner can enter pytest's directories
        os.chmod(directory, 0o755)
        machine = Machine(Path(directory).resolve() / "home", abi, **features)
        machine.home.mkdir()
        machine.temporary.mkdir()
        yield machine


def _import_path():
    return [str(ROOT), str(ROOT / "dsl"), *(entry for entry in sys.path if entry.endswith("site-packages"))]


@cache
def _interpreter():
    """Return this Python, by its real path if a link to it leads through a private home directory."""
    for program in (sys.executable, os.path.realpath(sys.executable)):
        with suppress(OSError, subprocess.CalledProcessError):
            variables = {"PYTHONPATH": os.pathsep.join(_import_path())}
            command = [program, "-c", "import ctypes, graft, msgspec"]
            subprocess.run(command, cwd="/", env=variables, capture_output=True, check=True, **USER)
            return program
    return None
