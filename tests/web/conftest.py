import pytest

from tests.support.web_api import open_api


@pytest.fixture
async def api(tmp_path):
    async with open_api(tmp_path) as api:
        yield api
