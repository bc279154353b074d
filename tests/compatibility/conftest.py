"""The commands that run the releases. They are shared, so that each release is extracted and compiled once."""

import pytest

from tests.compatibility.releases import FIRST, PREVIOUS, check_out


@pytest.fixture(scope="session")
def first(tmp_path_factory):
    return check_out(FIRST, tmp_path_factory.mktemp("first"))


@pytest.fixture(scope="session")
def previous(tmp_path_factory):
    return check_out(PREVIOUS, tmp_path_factory.mktemp("previous"))
