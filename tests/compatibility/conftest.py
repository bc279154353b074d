"""The stored fixtures, and the commands that run the releases, each of which is extracted and compiled once."""

import pytest

from tests.compatibility.releases import (
    ENCRYPTED,
    KEY,
    KEY_VARIABLE,
    PREVIOUS,
    RELEASES,
    STORED,
    UNSUPPORTED,
    check_out_once,
)
from tests.support.matrices import release_unless


@pytest.fixture(params=release_unless(STORED, lambda name: name not in RELEASES[3:-2]))
def stored(request, monkeypatch):
    """The name of each fixture of stored data, with its master key in the environment."""
    if request.param == ENCRYPTED:
        monkeypatch.setenv(KEY_VARIABLE, KEY)
    return request.param


@pytest.fixture(scope="session")
def program_of(request, tmp_path_factory):
    """A function that returns the command of a release. All workers of xdist share its code and bytecode."""
    directory = tmp_path_factory.getbasetemp()
    if hasattr(request.config, "workerinput"):
        directory = directory.parent
    return lambda release: check_out_once(release, directory / "releases")


@pytest.fixture(scope="session")
def previous(program_of):
    return program_of(PREVIOUS)


@pytest.fixture(scope="session")
def unsupported(program_of):
    return program_of(UNSUPPORTED)
