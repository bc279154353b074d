import os

import pytest

from tests.web.browser.harness import is_available, open_browser, open_page


@pytest.fixture(scope="module")  # Playwright's event loop occupies the thread, so it must not outlive these tests.
def browser():
    if not is_available():
        report = pytest.fail if os.environ.get("GRAFT_TEST_SERVERS") == "required" else pytest.skip
        report("needs Chromium and the UI's npm packages: run .ci/install-browser")
    with open_browser() as browser:
        yield browser


@pytest.fixture
def page(browser):
    with open_page(browser) as page:
        yield page
