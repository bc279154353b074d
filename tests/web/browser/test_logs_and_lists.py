"""Terminal output in logs, bidirectional controls, approval links and the run list."""

import subprocess

import pytest
from playwright.sync_api import expect

from tests.support.forking import SCRIPT, forked
from tests.web.browser.harness import PHONE, check_accessibility, serve_ui
from tests.web.browser.run_page import button, confirm, region

pytestmark = pytest.mark.release

REVERSED = "x\u202ey"
OUTPUT = {
    "\x1b[32mPASSED\x1b[0m test_a": "PASSED test_a",
    "\x1b[1;31mFAILED\x1b[0m test_b": "FAILED test_b",
    "\x1b[97mwhite \x1b[30mblack \x1b[34;43mblue \x1b[0;7minverse\x1b[0m": "white black blue inverse",
    "\x1b[38;5;208mtwo": "two",
    "lines\x1b[0m": "lines",
    "".join(f"\rdownloading {percent / 20:.2f}%" for percent in range(2001)): "downloading 100.00%",
    "a long status\r\x1b[Kdone|\b!\r": "done!",
    "see (https://example.org/a_(b)).": "see (https://example.org/a_(b)).",
    "\x1b]8;;https://example.org/\x1b\\site\x1b]8;;\x1b\\ \x1b]8;;javascript:x\x07text\x1b]8;;\x07": "site text",
    f"<b>{REVERSED}": r"<b>x\u202ey",
}
FLOWS = {
    "colour": "[nodes.a]\nrun = 'cat output; test $GRAFT_ATTEMPT = 2'\nretry = { attempts = 2, initial = '1ms' }",
    "expense": f"""
params.who.type = "string"
[nodes.review]
wait = "approval"
ask = "Pay ${{ params.who }} for travel? See https://example.org/42."
fields.payee = {{ type = "string", values = ["a", "{REVERSED}"] }}
""",
    "stores": "[nodes.a]\nfor_each = '[1, 2, 3]'\ntolerate = 3\nnodes.pos.fail = 'store-${ item } is down'",
}


@pytest.fixture(scope="module")
def ui(tmp_path_factory, browser):
    project = tmp_path_factory.mktemp("lists")
    (project / "output").write_text("\n".join(OUTPUT) + "\n")
    for name, text in FLOWS.items():
        (project / f"{name}.toml").write_text(f"graft = 1\nname = '{name}'\n{text}")
        params = ["--who", REVERSED, "--no-wait"] if name == "expense" else []
        command = [SCRIPT, "run", f"{name}.toml", "--id", name, *params]
        result = subprocess.run(forked(command), cwd=project, input="", capture_output=True, text=True, check=False)
        assert result.returncode == (3 if params else 0), result.stderr
    with serve_ui(project / ".graft", browser) as ui:
        yield ui


def test_a_log_looks_as_in_a_terminal(ui, page):
    ui.open(page, "/run/colour/logs")
    lines = page.locator(".log-text")
    expect(lines).to_have_text([*OUTPUT.values()] * 2)
    expect(page.locator(".log-marker")).to_have_text(["a · Attempt 2"])

    def color(text):
        return lines.get_by_text(text, exact=True).first.evaluate("span => getComputedStyle(span).color")

    assert color("PASSED") != color("FAILED") != color("two") == color("lines")
    links = [link.get_attribute("href") for link in lines.get_by_role("link").all()]
    assert links == ["https://example.org/a_(b)", "https://example.org/"] * 2
    check_accessibility(page)
    page.get_by_label("Level").select_option("error")
    expect(lines).to_have_text(["FAILED test_b"] * 2)
    page.get_by_label("Search the whole log").fill("led te")
    expect(lines.first.locator("mark")).to_have_text(["LED", " te"])


def test_an_approval_is_escaped_linked_and_shown_with_its_answer(ui, page):
    for path in ("/", "/runs", "/run/expense", "/inbox?run=expense"):
        ui.open(page, path)
        expect(page.locator("main")).to_contain_text(r"x\u202ey")
        assert "\u202e" not in page.content()
    expect(page.get_by_role("link", name="https://example.org/42", exact=True)).to_have_attribute("rel", "noreferrer")
    button(page, "Approve").click()
    page.get_by_label("payee").select_option(label=r"x\u202ey")
    page.get_by_label("Note").fill("within budget")
    confirm(page, "Approve")
    expect(region(page, "Answered")).to_contain_text(": within budget")
    assert ui.get("/runs/expense/answers")["items"][0]["values"] == {"payee": REVERSED}
    check_accessibility(page)


def test_runs_are_sorted_and_filtered_by_time_on_a_phone(ui, page):
    page.set_viewport_size(PHONE)
    ui.open(page, "/runs")
    names = page.locator(".name")
    expect(page.get_by_role("row", name="stores")).to_contain_text("3 failed")
    expect(page.get_by_role("columnheader", name="Started")).to_be_in_viewport(ratio=1)
    page.get_by_label("Sort").select_option("oldest")
    page.get_by_label("Time range").select_option("1h")
    expect(names).to_have_text(list(FLOWS))
    page.get_by_label("Time range").select_option("custom")
    page.get_by_label("From").fill("2020-01-01T00:00")
    check_accessibility(page)
    page.get_by_label("To", exact=True).fill("2021-01-01T00:00")
    expect(page.get_by_text("No matching runs")).to_be_visible()
    page.reload()
    expect(page.get_by_label("From")).to_have_value("2020-01-01T00:00")
