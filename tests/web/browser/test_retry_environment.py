"""The dialogs that retry a run in the environment of `graft ui`."""

import os

import pytest
from playwright.sync_api import expect

from tests.support.terminals import graft_process
from tests.web.browser.harness import check_accessibility, serve_ui
from tests.web.browser.run_page import button


@pytest.mark.release
def test_the_retry_dialogs_name_a_changed_variable(browser, page, tmp_path):
    (tmp_path / "flow.toml").write_text("[nodes.gate]\nrun = 'test -e ready'")
    assert graft_process("run", "flow.toml", "--id", "r", cwd=tmp_path, env={"STAGE": "value-before"})[0] == 1
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path, env={**os.environ, "STAGE": "value-after"}) as ui:
        dialog = page.get_by_role("dialog")
        ui.open(page, "/run/r")
        button(page, "Retry").click()
        expect(dialog).to_contain_text("STAGE")
        expect(dialog).not_to_contain_text("value-")
        check_accessibility(page)

        ui.open(page, "/runs?status=failed")
        button(page, "Retry all matching").click()
        expect(dialog).to_contain_text("STAGE")


@pytest.mark.release
def test_the_upgrade_dialog_names_a_changed_variable(browser, page, tmp_path):
    source = "import graft\n@graft.flow\nasync def order():\n    await graft.signal('paid')\n"
    (tmp_path / "flow.py").write_text(source)
    assert graft_process("run", "flow.py", "--id", "r", cwd=tmp_path, env={"COLOR": "red"})[0] == 3
    (tmp_path / "flow.py").write_text(f"{source}    return 1\n")
    assert graft_process("deploy", "flow.py", cwd=tmp_path)[0] == 0
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        ui.open(page, "/run/r")
        button(page, "Upgrade").click()
        expect(page.get_by_role("dialog")).to_contain_text("COLOR")
