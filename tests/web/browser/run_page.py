"""Locators and assertions for the run page."""

from playwright.sync_api import expect


def button(scope, name):
    return scope.get_by_role("button", name=name, exact=True)


def tab(page, name):
    return page.get_by_role("tab", name=name, exact=True)


def node(page, path, status):
    return page.locator(f".graph-box > a[title='{path}']").filter(has=page.get_by_role("img", name=status, exact=True))


def region(scope, name):
    return scope.get_by_role("region", name=name, exact=True)


def confirm(page, name):
    """Submit the open dialog, and wait for it to close."""
    button(page.get_by_role("dialog"), name).click()
    expect(page.get_by_role("dialog")).to_have_count(0)


def expect_status(page, status):
    expect(page.get_by_role("status", name="Run status")).to_have_text(status)


def download(page, name):
    with page.expect_download() as started:
        page.get_by_role("link", name=name).click()
    return started.value.path().read_text()
