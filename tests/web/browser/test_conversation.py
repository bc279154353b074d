"""Reading an agent's conversation, and approving its tool call there."""

import shutil
import subprocess

import pytest
from playwright.sync_api import expect

from tests.support.forking import graft_command
from tests.web.browser.harness import check_accessibility, serve_ui
from tests.web.browser.run_page import button, confirm, expect_status, region
from tests.web.browser.samples import SUPPORT_AGENT

pytestmark = pytest.mark.slow


@pytest.fixture
def ui(browser, tmp_path):
    shutil.copy(SUPPORT_AGENT, tmp_path)
    command = [*graft_command(), "run", SUPPORT_AGENT.name, "--id", "ticket", "--data", "data"]
    started = subprocess.run(command, cwd=tmp_path, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert started.returncode == 3, started.stderr
    with serve_ui(tmp_path / "data", browser) as ui:
        yield ui


def test_a_tool_call_is_approved_after_reading_the_conversation(ui, page):
    ui.open(page, "/inbox")
    page.get_by_role("link", name="Read the conversation").click()
    messages = region(page, "Messages")
    entries = messages.locator(".conversation-content > ol > li")
    markup = (
        "<img src=x onerror=alert(1)> <b>bold</b> [link](http://localhost/a) ![image](http://localhost/b) \\u202egnp"
    )
    expect(entries).to_contain_text(
        ["Order A17 arrived broken", "Let me look up", "kettle", markup, "Refund order A17?"]
    )
    expect(messages.locator("img, b, a[href^='http']")).to_have_count(0)
    assert "\u202e" not in messages.inner_text()
    check_accessibility(page)

    refund = entries.nth(4)
    expect(refund).to_contain_text('"order": "A17"')
    button(refund, "Approve").click()
    confirm(page, "Approve")
    expect_status(page, "Succeeded")
    expect(refund).to_contain_text("3490 cents were paid back")
    expect(entries.last).to_contain_text("I have refunded order A17.")

    entries.nth(2).get_by_role("link", name="look_up").click()
    expect(page.locator(".step-panel")).to_contain_text("tool call of the agent helper")
    expect(page.locator(".step-panel")).to_contain_text("support_agent.py:")
