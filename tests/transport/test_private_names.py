"""The private names of grpclib and h2 that `graft.transport` uses. After an upgrade these tests say what is gone."""

from __future__ import annotations

import ast
import inspect
import tomllib
from importlib.metadata import version
from pathlib import Path

import grpclib.client
import grpclib.events
import grpclib.protocol
import grpclib.server
import h2.connection
import h2.frame_buffer
import pytest

ROOT = Path(__file__).parents[2]
USED: dict[type, set[str]] = {
    grpclib.client.Stream: {"_end_done", "_stream"},
    grpclib.protocol.Connection: {"_connection", "_transport"},
    grpclib.protocol.Stream: {"_h2_connection"},
    grpclib.server.Handler: {"_cancelled", "_tasks"},
    grpclib.server.Stream: {"_method_name", "_send_message_done", "_send_trailing_metadata_done", "_stream"},
    h2.connection.H2Connection: {"_inbound_flow_control_window_manager"},
    h2.frame_buffer.FrameBuffer: {"_data"},
}
OTHERS = {"_loop", "_replace"}  # of trio-asyncio, which `test_loop` checks, and of every named tuple


def private_names(source: str) -> tuple[set[str], set[str]]:
    """The private attributes that `source` reads, and those that it gives to its own classes."""
    read, own = set[str](), set[str]()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(ast.Name("self"), name, ast.Store()):
                own.add(name)
            case ast.Attribute(_, name):
                read.add(name)
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.Name(name, ast.Store()):
                own.add(name)
    return {name for name in read if name.startswith("_") and not name.startswith("__")}, own


@pytest.mark.parametrize("owner", USED, ids=lambda owner: f"{owner.__module__}.{owner.__name__}")
def test_the_library_has_the_names(owner: type) -> None:
    assert USED[owner] <= private_names(inspect.getsource(owner))[1]


def test_the_library_has_its_private_class() -> None:
    assert inspect.isclass(grpclib.events._DispatchServerEvents)


def test_we_use_no_others() -> None:
    source = "\n".join(path.read_text() for path in (ROOT / "graft" / "transport").glob("*.py"))
    read, own = private_names(source)
    assert read - own <= OTHERS.union(*USED.values(), {"_DispatchServerEvents"})


def test_grpclib_is_pinned() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert f"grpclib=={version('grpclib')}" in project["dependencies"]
