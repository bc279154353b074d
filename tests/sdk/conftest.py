import importlib
import shutil
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import graft
from tests.support.background import background_server


@pytest.fixture(scope="module")
def flows(tmp_path_factory):
    """Import the flows from a temporary working directory."""
    directory = tmp_path_factory.mktemp("library")
    shutil.copy(Path(__file__).with_name("library_flows.py"), directory)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))  # for `tests.support`
        patch.chdir(directory)
        patch.syspath_prepend(directory)
        yield importlib.import_module("library_flows")
        graft.shutdown()
        del sys.modules["library_flows"]


@pytest.fixture
def addressed(request, tmp_path, monkeypatch):
    """Import `addressed_flows`, whose runs go by default to a `directory`, or else to a `server` or an `app`."""
    kind = getattr(request, "param", "directory")
    source = Path(__file__).with_name("addressed_flows.py").read_text()
    if kind == "app":
        source = source.replace("flow = graft.flow", 'app = graft.App("addressed")\nflow = app.flow')
    (directory := tmp_path / "project").mkdir()
    (directory / "addressed_flows.py").write_text(source)
    monkeypatch.chdir(directory)
    monkeypatch.syspath_prepend(directory)
    # A lookup would read the outboxes of the apps that other test files declare.
    monkeypatch.setattr("graft.sdk.outbox.lookups.outboxes_at", lambda location, flow: [])
    with ExitStack() as stack:
        module = importlib.import_module("addressed_flows")
        stack.callback(sys.modules.pop, "addressed_flows")
        if kind == "server":
            monkeypatch.setenv("GRAFT_SERVER", stack.enter_context(background_server(tmp_path / "server")))
        elif kind == "app":
            stack.enter_context(module.app.testing())
        stack.callback(graft.shutdown)
        yield module
