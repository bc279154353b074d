"""The stored fixtures, and the commands that run the releases, each of which is extracted and compiled once."""

import pytest

from tests.compatibility.releases import (
    ENCRYPTED,
    FIFTH,
    FIRST,
    FOURTH,
    KEY,
    KEY_VARIABLE,
    PREVIOUS,
    SECOND,
    SIXTH,
    STORED,
    THIRD,
    check_out_once,
)
from tests.support.matrices import release_unless


@pytest.fixture(params=release_unless(STORED, lambda name: name not in (FOURTH, FIFTH, SIXTH)))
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
def first(program_of):
    return program_of(FIRST)


@pytest.fixture(scope="session")
def second(program_of):
    return program_of(SECOND)


@pytest.fixture(scope="session")
def third(program_of):
    return program_of(THIRD)


@pytest.fixture(scope="session")
def fourth(program_of):
    return program_of(FOURTH)


@pytest.fixture(scope="session")
def fifth(program_of):
    return program_of(FIFTH)


@pytest.fixture(scope="session")
def sixth(program_of):
    return program_of(SIXTH)


@pytest.fixture(scope="session")
def previous(program_of):
    return program_of(PREVIOUS)
