import pytest

from tests.support.triggers import open_triggers


@pytest.fixture
async def triggers(tmp_path):
    async with open_triggers(tmp_path) as opened:
        yield opened
