"""`graft deploy` warns about the local modules that a flow imports, but that are not in its bundle."""

import subprocess
import sys

import pytest

FLOW = """
    import os, sys
    from graft import flow, task
    import sibling
    {top}

    @task
    def rate():
        {body}

    @flow
    async def quote():
        return await rate()
"""
IMPORTS = {
    "at the top": ("sys.path.append(os.environ['LIBRARY']); import outside_rates", "pass"),
    "in a task": ("sys.path.append(os.path.join(os.path.dirname(__file__), '../library'))", "import outside_rates"),
}


@pytest.mark.parametrize("place", IMPORTS)
def test_a_module_outside_the_bundle_is_reported_until_it_is_included(graft, write, tmp_path, monkeypatch, place):
    top, body = IMPORTS[place]
    write("project/flows/quotes.py", FLOW.format(top=top, body=body))
    write("project/flows/sibling.py", "")
    module = write("project/library/outside_rates.py", "RATE = 2")
    monkeypatch.setenv("LIBRARY", str(module.parent))
    result = graft("deploy", "project/flows/quotes.py")
    assert result.code == 0, result.err
    assert f"skipped Python code that the flow may import: {module} (" in result.err
    write("project/.graftignore", "")
    assert "skipped" not in graft("deploy", "project/flows/quotes.py").err


@pytest.mark.release
def test_the_command_itself_is_not_reported_for_a_flow_that_uses_multiprocessing(write, tmp_path):
    write("project/quotes.py", FLOW.format(top="import multiprocessing", body="pass"))
    write("project/sibling.py", "")
    command = write("bin/graft", "from graft.cli import main; raise SystemExit(main())")
    arguments = [sys.executable, command, "deploy", "project/quotes.py", "--data", "data"]
    result = subprocess.run(arguments, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert "skipped" not in result.stderr
