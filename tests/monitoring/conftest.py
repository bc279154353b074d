import pytest

from tests.monitoring.collector import open_collector


@pytest.fixture
def collector():
    with open_collector() as collector:
        yield collector
