"""A real PostgreSQL server. Import the fixture into a conftest.py or a test module."""

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.programs import find_program
from tests.support.waiting import until_sync


def find_programs(directory):
    """Return the directory of PostgreSQL's programs. If only root can reach them, copy them into `directory`."""
    programs = Path(find_program("postgres", "postgresql")).resolve().parent
    if os.getuid() == 0 and not all(parent.stat().st_mode & 0o001 for parent in programs.parents):
        return shutil.copytree(programs.parent, Path(directory, "programs"), symlinks=True) / "bin"
    return programs


@pytest.fixture(scope="session")
def postgresql():
    """Yield the socket directory of a server that does not sync to disk."""
    with open_postgresql("-F") as directory:
        yield directory


@contextmanager
def open_postgresql(*arguments):
    """Start a server that listens only on a socket in a private directory, and yield that directory."""
    with tempfile.TemporaryDirectory(prefix="graft-pg-") as directory:
        programs = find_programs(directory)
        options = {"cwd": directory}
        if os.getuid() == 0:  # PostgreSQL refuses to run as root
            nobody = pwd.getpwnam("nobody")
            shutil.chown(directory, nobody.pw_uid, nobody.pw_gid)
            options |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
        initdb = [programs / "initdb", "-A", "trust", "-U", "graft", "-E", "UTF8", "--no-locale", "--no-sync", "data"]
        subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, **options)
        log = Path(directory, "log")
        command = [programs / "postgres", "-D", "data", "-h", "", "-k", directory, "-p", "5432", *arguments]
        with log.open("w") as output, subprocess.Popen(command, stderr=output, **options) as server:
            try:
                until_sync(lambda: "ready to accept connections" in log.read_text() or server.poll() is not None)
                assert server.poll() is None, log.read_text()
                yield directory
            finally:
                server.send_signal(signal.SIGINT)
