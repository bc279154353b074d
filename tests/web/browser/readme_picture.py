"""Capture the README's picture: its pipeline after a kill and a resume.

python -m tests.web.browser.readme_picture docs/images/run-light.png
"""

import argparse
import shutil
import tempfile
from pathlib import Path

from tests.support.terminals import Program, graft_process
from tests.web.browser.harness import open_browser, open_page, serve_ui, wait_until_loaded

PIPELINE = Path(__file__).resolve().parents[3] / "examples/sales/sales.toml"


def kill_and_resume(directory):
    shutil.copy(PIPELINE, directory / "flow.toml")
    (directory / "north.txt").write_text("40\n")
    with Program("run", "flow.toml", "--id", "demo", cwd=directory) as program:
        program.see("succeeded")
    (directory / "south.txt").write_text("2\n")
    code, _, errors = graft_process("resume", "demo", cwd=directory)
    assert code == 0, errors


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch, open_browser() as browser:
        kill_and_resume(Path(scratch))
        with (
            serve_ui(Path(scratch, ".graft"), browser) as ui,
            open_page(browser, viewport={"width": 1360, "height": 640}, color_scheme="light") as page,
        ):
            ui.open(page, "/run/demo/step/book")
            wait_until_loaded(page)
            page.screenshot(path=arguments.file)


if __name__ == "__main__":
    main()
