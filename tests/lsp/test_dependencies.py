"""The language server distinguishes references from declarations and tracks changes to included files."""

from __future__ import annotations

import pytest

from graft.lsp.server import LanguageServer


def call(server, method, **params):
    (response,) = server.handle({"id": 1, "method": method, "params": params})
    return response["result"]


def opened(path):
    server = LanguageServer()
    call(server, "textDocument/didOpen", textDocument={"uri": path.as_uri(), "text": path.read_text()})
    return server


@pytest.mark.parametrize(("include", "lines"), [(True, [0, 1]), (False, [1])])
def test_references_honour_include_declaration(write, include, lines):
    path = write("flow.toml", 'nodes.a.value = 1\nnodes.b.value = "${ a.out }"')
    at = {"textDocument": {"uri": path.as_uri()}, "position": {"line": 0, "character": 6}}
    references = call(opened(path), "textDocument/references", context={"includeDeclaration": include}, **at)
    assert [location["range"]["start"]["line"] for location in references] == lines


@pytest.mark.parametrize("method", ["textDocument/didSave", "workspace/didChangeWatchedFiles"])
def test_saving_an_included_file_rechecks_open_flows(write, method):
    server = opened(write("flow.toml", 'nodes.a.flow = "sub.toml"'))
    assert next(server.publish_diagnostics())["params"]["diagnostics"]
    for text, is_wrong in (("nodes.x.value = 1", False), ("nodes.x.valeu = 1", True)):
        call(server, method, textDocument={"uri": write("sub.toml", text).as_uri()})
        assert bool(next(server.publish_diagnostics())["params"]["diagnostics"]) is is_wrong
