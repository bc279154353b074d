"""The stored fixtures, and the commands that run the releases, each of which is extracted and compiled once."""

import pytest

from tests.compatibility.releases import (
    ENCRYPTED,
    FIRST,
    FOURTH,
    KEY,
    KEY_VARIABLE,
    PREVIOUS,
    SECOND,
    STORED,
    THIRD,
    check_out,
)
from tests.support.matrices import release_unless


@pytest.fixture(params=release_unless(STORED, lambda name: name != FOURTH))
def stored(request, monkeypatch):
    """The name of each fixture of stored data, with its master key in the environment."""
    if request.param == ENCRYPTED:
        monkeypatch.setenv(KEY_VARIABLE, KEY)
    return request.param


@pytest.fixture(scope="session")
def first(tmp_path_factory):
    return check_out(FIRST, tmp_path_factory.mktemp("first"))


@pytest.fixture(scope="session")
def second(tmp_path_factory):
    return check_out(SECOND, tmp_path_factory.mktemp("second"))


@pytest.fixture(scope="session")
def third(tmp_path_factory):
    return check_out(THIRD, tmp_path_factory.mktemp("third"))


@pytest.fixture(scope="session")
def fourth(tmp_path_factory):
    return check_out(FOURTH, tmp_path_factory.mktemp("fourth"))


@pytest.fixture(scope="session")
def previous(tmp_path_factory):
    return check_out(PREVIOUS, tmp_path_factory.mktemp("previous"))
