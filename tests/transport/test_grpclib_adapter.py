"""Only the transport's adapter uses private names of other libraries, and those names exist."""

import ast
import inspect
import tomllib
from importlib.metadata import version
from pathlib import Path

import h2.connection
import h2.frame_buffer
import hyperframe.frame
import pytest

from graft.transport import grpclib_adapter

ROOT = Path(__file__).parents[2]
ADAPTER = Path(grpclib_adapter.__file__)
USED = {
    h2.connection.H2Connection: {"_inbound_flow_control_window_manager", "_receive_frame"},
    h2.frame_buffer.FrameBuffer: {"_data", "_headers_buffer"},
}
UNRELATED = {"super()._wait_readable", "super()._write"}


def defined_names(source):
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(ast.Name("self"), name, ast.Store()) | ast.Name(name, ast.Store()):
                yield name
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                yield name


def foreign_private_names(source, own):
    """Return the private names that `source` uses, except attributes of `self` and `server` that are in `own`."""
    names = set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(ast.Name("self" | "server"), name) if name in own:
                pass
            case ast.Attribute(_, name) | ast.keyword(str(name)) | ast.alias(name):
                if name.startswith("_") and not name.startswith("__") and ast.unparse(node) not in UNRELATED:
                    names.add(name)
    return names


@pytest.mark.parametrize("owner", USED, ids=lambda owner: owner.__name__)
def test_the_libraries_define_the_private_names(owner):
    assert USED[owner] <= set(defined_names(inspect.getsource(owner)))


def test_the_list_matches_the_adapter():
    assert foreign_private_names(ADAPTER.read_text(), ()) == set().union(*USED.values())


def test_only_the_adapter_uses_private_names():
    sources = {path.name: path.read_text() for path in ADAPTER.parent.glob("*.py") if path != ADAPTER}
    own = {name for source in sources.values() for name in defined_names(source)}
    assert {file: names for file, source in sources.items() if (names := foreign_private_names(source, own))} == {}


def test_incoming_frames_are_not_formatted(monkeypatch):
    formatted = []
    monkeypatch.setattr(hyperframe.frame.SettingsFrame, "_body_repr", lambda frame: formatted.append(frame) or "")
    settings = hyperframe.frame.SettingsFrame().serialize()
    assert grpclib_adapter.UntracedConnection().receive_data(settings)
    assert formatted == []
    h2.connection.H2Connection().receive_data(settings)
    assert len(formatted) == 1  # otherwise the subclass is obsolete


def test_grpclib_is_pinned():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert f"grpclib=={version('grpclib')}" in project["dependencies"]
