import pytest

from tests.support.programs import report_missing
from tests.web.browser.harness import is_available, open_browser, open_page


@pytest.fixture(scope="module")  # Playwright's event loop occupies the thread, so it must not outlive these tests.
def browser():
    if not is_available():
        report_missing("Chromium or an npm package", "browser")
    with open_browser() as browser:
        yield browser


@pytest.fixture
def page(browser):
    with open_page(browser) as page:
        yield page
