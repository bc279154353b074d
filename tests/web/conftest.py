import pytest

from tests.support.web_api import open_api


@pytest.fixture(autouse=True)
def complete_search_pages(monkeypatch):
    monkeypatch.setattr("graft.service.reader.SEARCH_PAGE_SECONDS", 3600)


@pytest.fixture(autouse=True)
def prompt_waits(monkeypatch):
    """Notice at once that a run needs user input."""
    monkeypatch.setattr("graft.service.runs.POLL_SECONDS", 0.01)


@pytest.fixture
async def api(tmp_path):
    async with open_api(tmp_path) as api:
        yield api
